package proxyproto

import (
	"encoding/binary"
	"hash/crc32"
	"net/netip"
)

// signature is what a header of version 2, the binary format, begins with (2.2).
const signature = "\r\n\r\n\x00\r\nQUIT\n"

// fixed is the length of what comes before addresses and TLVs.
const fixed = 16

// Values of the header's thirteenth byte, which holds the version and the command.
const (
	versionTwo   = 0x2 // in the upper four bits
	commandLocal = 0x0
	commandProxy = 0x1
)

// Values of the header's fourteenth byte, which holds the address family and the transport protocol.
const (
	unspecified  = 0x00
	tcp4, udp4   = 0x11, 0x12
	tcp6, udp6   = 0x21, 0x22
	unixS, unixD = 0x31, 0x32
)

// Types of the TLVs that are read.
const (
	typeCRC32c = 0x03 // checksum of the header (2.2.3)
	typeSSL    = 0x20 // TLS details (2.2.5): flags, a four-byte verification result, and nested TLVs
)

const (
	clientSSL   = 0x01 // the flag for TLS
	shortestSSL = 1 + 4
)

func badBinary(at int, reason string) error {
	return &Error{Version: 2, Reason: reason, Offset: at}
}

// parseBinary implements parse for version 2, once the signature has been read.
func parseBinary(b []byte) (h Header, missing int, err error) {
	if v := b[12]; v>>4 != versionTwo || v&0xf > commandProxy {
		return Header{}, 0, badBinary(12, "unknown version or command")
	}
	local := b[12]&0xf == commandLocal
	size, known := addressSize(b[13])
	if !known && !local {
		return Header{}, 0, badBinary(13, "unknown family or protocol")
	}
	if len(b) < fixed {
		return Header{}, fixed - len(b), nil
	}
	length := int(binary.BigEndian.Uint16(b[14:]))
	switch {
	case length > MaxBlock:
		return Header{}, 0, badBinary(14, "length beyond the limit")
	case !local && length < size:
		return Header{}, 0, badBinary(14, "length too small for the addresses")
	case len(b) < fixed+length:
		return Header{}, fixed + length - len(b), nil
	case local: // The rest of the header, including the family, must be ignored.
		return Header{Local: true}, 0, nil
	case size == 0: // With an unspecified family, the block can only be skipped.
		return Header{}, 0, nil
	}
	overTLS, err := readTLVs(b[:fixed+length], fixed+size)
	if err != nil {
		return Header{}, 0, err
	}
	h = addresses(b[13], b[fixed:fixed+size])
	h.TLS = overTLS
	return h, 0, nil
}

// addressSize returns the size of the address block for a family, or false if the family is unknown.
func addressSize(f byte) (int, bool) {
	switch f {
	case unspecified:
		return 0, true
	case tcp4, udp4:
		return 2*4 + 2*2, true
	case tcp6, udp6:
		return 2*16 + 2*2, true
	case unixS, unixD:
		return 2 * 108, true
	}
	return 0, false
}

func addresses(f byte, b []byte) Header {
	size := 0
	switch f {
	case tcp4, udp4:
		size = 4
	case tcp6, udp6:
		size = 16
	default: // The addresses are Unix socket paths on the proxy's machine, so there is no IP address to return.
		return Header{}
	}
	source, _ := netip.AddrFromSlice(b[:size]) // cannot fail, because size is 4 or 16
	destination, _ := netip.AddrFromSlice(b[size : 2*size])
	ports := b[2*size:]
	return Header{
		Source:      netip.AddrPortFrom(source.Unmap(), binary.BigEndian.Uint16(ports)),
		Destination: netip.AddrPortFrom(destination.Unmap(), binary.BigEndian.Uint16(ports[2:])),
	}
}

// readTLVs parses the TLVs of a complete header, starting at offset at, and reports whether the client used TLS. It verifies the
// checksum if there is one.
func readTLVs(b []byte, at int) (overTLS bool, err error) {
	sum := 0 // offset of the checksum
	for at < len(b) {
		if len(b)-at < 3 || len(b)-at-3 < int(binary.BigEndian.Uint16(b[at+1:])) {
			return false, badBinary(at, "TLV extends past the end of the header")
		}
		length := int(binary.BigEndian.Uint16(b[at+1:]))
		switch b[at] {
		case typeCRC32c:
			if length != 4 || sum != 0 {
				return false, badBinary(at, "checksum has the wrong length or is repeated")
			}
			sum = at + 3
		case typeSSL:
			if length < shortestSSL {
				return false, badBinary(at, "SSL TLV is too short")
			}
			overTLS = b[at+3]&clientSSL != 0
		}
		at += 3 + length
	}
	if sum == 0 {
		return overTLS, nil
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	// The checksum covers the header with its own four bytes set to zero.
	got := crc32.Update(crc32.Update(crc32.Checksum(b[:sum], table), table, make([]byte, 4)), table, b[sum+4:])
	if got != binary.BigEndian.Uint32(b[sum:]) {
		return false, badBinary(sum, "checksum mismatch")
	}
	return overTLS, nil
}
