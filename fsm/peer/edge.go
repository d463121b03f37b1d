package peer

import "hash/crc32"

// MaxEdges is the maximum length of Load.Edges.
const MaxEdges = 16

// EdgeID identifies an edge in load reports, which have no space for host names.
type EdgeID uint32

// EdgeIDOf returns the ID of an entry of the setting edge.addresses.
func EdgeIDOf(address string) EdgeID { return EdgeID(crc32.ChecksumIEEE([]byte(address))) }
