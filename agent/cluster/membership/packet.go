package membership

import (
	"encoding/binary"
	"slices"
)

// Type bytes of memberlist's messages.
const (
	typePing         = 0
	typeIndirectPing = 1
	typeAck          = 2
	typeSuspect      = 3
	typeAlive        = 4
	typeDead         = 5
	typeCompound     = 7 // followed by a count, a two-byte length for each part, and the parts
	typeUser         = 8
	typeNack         = 11
	typeChecked      = 12 // followed by a four-byte checksum and another packet
)

func withoutChecksum(packet []byte) []byte {
	if len(packet) > 5 && packet[0] == typeChecked {
		return packet[5:]
	}
	return packet
}

// messagesIn splits a memberlist packet into its messages, stopping at the first malformed one. Each message begins with its type.
func messagesIn(packet []byte) [][]byte {
	packet = withoutChecksum(packet)
	switch {
	case len(packet) < 2:
		return nil
	case packet[0] != typeCompound:
		return [][]byte{packet}
	}
	head := min(2+2*int(packet[1]), len(packet))
	var all [][]byte
	for lengths, rest := packet[2:head], packet[head:]; len(lengths) >= 2; lengths = lengths[2:] {
		n := int(binary.BigEndian.Uint16(lengths))
		if n == 0 || n > len(rest) {
			break
		}
		all, rest = append(all, rest[:n]), rest[n:]
	}
	return all
}

// hasStatusChange reports whether a packet says that a node is alive, suspect or dead.
func hasStatusChange(packet []byte) bool {
	return slices.ContainsFunc(messagesIn(packet), func(m []byte) bool {
		return m[0] == typeSuspect || m[0] == typeAlive || m[0] == typeDead
	})
}
