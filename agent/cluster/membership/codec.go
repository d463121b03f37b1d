package membership

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/ushercluster/usher/fsm/peer"
)

// errMalformed is wrapped by every error about invalid bytes from other nodes.
var errMalformed = errors.New("malformed")

// decoder consumes a message from the front of b. It keeps the first error, after which all reads return zero values.
type decoder struct {
	b   []byte
	err error
}

func (d *decoder) fail(field string) {
	if d.err == nil {
		d.err = fmt.Errorf("%w: %s", errMalformed, field)
	}
	d.b = nil
}

// next reads n bytes.
func (d *decoder) next(field string, n int) []byte {
	if d.err != nil || n > len(d.b) {
		d.fail(field)
		return nil
	}
	out := d.b[:n]
	d.b = d.b[n:]
	return out
}

func (d *decoder) byte(field string) byte {
	if b := d.next(field, 1); b != nil {
		return b[0]
	}
	return 0
}

// uint reads a varint that is at most limit.
func (d *decoder) uint(field string, limit uint64) uint64 {
	v, n := binary.Uvarint(d.b)
	if d.err != nil || n <= 0 || v > limit {
		d.fail(field)
		return 0
	}
	d.b = d.b[n:]
	return v
}

// int reads a zigzag varint between lowest and highest.
func (d *decoder) int(field string, lowest, highest int64) int {
	v, n := binary.Varint(d.b)
	if d.err != nil || n <= 0 || v < lowest || v > highest {
		d.fail(field)
		return 0
	}
	d.b = d.b[n:]
	return int(v)
}

// string reads a length-prefixed string of at most limit bytes.
func (d *decoder) string(field string, limit int) string {
	n := d.uint(field, uint64(limit))
	return string(d.next(field, int(n)))
}

func appendString(b []byte, s string) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

// metaVersion is the version of the metadata layout that this code writes. Later versions may only append fields, so older readers
// can decode the fields that they know.
const metaVersion = 1

// The parts of the metadata together stay below memberlist's limit of 512 bytes,
// beyond which it panics.
const (
	maxNodeName = 63
	maxVersion  = 64
	maxAddr     = maxHost + len(":65535")
	maxMeta     = 2 + 1 + maxNodeName + 1 + maxVersion + 2 + maxAddr
)

// meta is a node's metadata: what it publishes besides its address.
type meta struct {
	Name    string
	Version string
	Class   peer.Class
	Addr    string // host:port when the host is a DNS name, else empty
	API     string // see peer.Peer
}

var classCodes = []peer.Class{0: "", 1: peer.ClassServer, 2: peer.ClassEdge}

// encodeMeta writes m, with texts shortened to their limits.
func encodeMeta(m meta) []byte {
	b := []byte{metaVersion, 0}
	for code, class := range classCodes {
		if class == m.Class {
			b[1] = byte(code)
		}
	}
	b = appendString(b, printable(m.Name, maxNodeName))
	b = appendString(b, printable(m.Version, maxVersion))
	b = appendString(b, m.Addr)
	if m.API != "" {
		b = appendString(b, m.API)
	}
	return b
}

// decodeMeta reads what encodeMeta of this or a later version wrote.
func decodeMeta(b []byte) (meta, error) {
	d := decoder{b: b}
	if d.byte("meta version") == 0 {
		d.fail("meta version")
	}
	var m meta
	if code := d.byte("class"); int(code) < len(classCodes) {
		m.Class = classCodes[code]
	}
	m.Name = printable(d.string("name", maxNodeName), maxNodeName)
	m.Version = printable(d.string("version", maxVersion), maxVersion)
	m.Addr = d.string("address", maxAddr)
	if m.Addr != "" {
		if _, _, err := splitAddr(m.Addr); err != nil {
			d.fail("address")
		}
	}
	if d.err == nil && len(d.b) > 0 {
		m.API = printable(d.string("API address", maxAddr), maxAddr)
	}
	if d.err != nil {
		return meta{}, d.err
	}
	return m, nil
}

// printable shortens s to at most limit bytes without splitting a character, and replaces unprintable characters with '?'.
func printable(s string, limit int) string {
	s = strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, s)
	if len(s) <= limit {
		return s
	}
	for limit > 0 && !utf8.RuneStart(s[limit]) {
		limit--
	}
	return s[:limit]
}

// nodeName returns the memberlist name for one boot (start) of a node: "NODE-ID.BOOT".
func nodeName(id peer.ID, boot uint64) string {
	return string(id) + "." + strconv.FormatUint(boot, 10)
}

// parseName is the inverse of nodeName. It accepts the canonical form only, so
// that no boot has two names.
func parseName(name string) (id peer.ID, boot uint64, ok bool) {
	head, tail, _ := strings.Cut(name, ".")
	boot, err := strconv.ParseUint(tail, 10, 64)
	id = peer.ID(head)
	if err != nil || !id.Valid() || nodeName(id, boot) != name {
		return "", 0, false
	}
	return id, boot, true
}

// maxFrame bounds one packet on a connection.
const maxFrame = 64 << 10

// frameHeader is the size of the big-endian length prefix of each packet.
const frameHeader = 4

// appendFrame adds a packet of 1 to maxFrame bytes to b.
func appendFrame(b, packet []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(packet)))
	return append(b, packet...)
}

// readFrame reads one packet into a new buffer, because memberlist retains parts of it. It returns io.EOF if the connection ends
// between packets.
func readFrame(r io.Reader) ([]byte, error) {
	var head [frameHeader]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n == 0 || n > maxFrame {
		return nil, fmt.Errorf("%w: packet of %d bytes, want 1 to %d", errMalformed, n, maxFrame)
	}
	packet := make([]byte, n)
	if _, err := io.ReadFull(r, packet); err != nil {
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return nil, err
	}
	return packet, nil
}
