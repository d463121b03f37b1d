package membership

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// memberlist 0.6.0 trusts its peers too much. It panics on a short list of protocol versions, decompresses without a limit, and
// allocates whatever length a user message on a stream claims. usher never sends such messages, so the filters below pass on only
// the kinds of message that it does send.

// isPlainPacket reports whether a packet consists only of uncompressed messages that hold no other messages.
func isPlainPacket(packet []byte) bool {
	messages, body := messagesIn(packet), withoutChecksum(packet)
	if len(messages) == 0 || body[0] == typeCompound && len(messages) != int(body[1]) {
		return false // memberlist would read beyond the point where messagesIn stopped
	}
	return !slices.ContainsFunc(messages, func(m []byte) bool {
		switch m[0] {
		case typePing, typeIndirectPing, typeAck, typeSuspect, typeAlive, typeDead, typeUser, typeNack:
			return false
		}
		return true
	})
}

// versionCount is the length of a node's list of protocol versions.
const versionCount = 6

// checkStates reads a state exchange up to its load reports, and returns an error if the stream holds anything else.
func checkStates(stream io.Reader) error {
	r := bufio.NewReader(stream)
	kind, err := r.ReadByte()
	if err != nil {
		return err
	}
	if kind != pushPull {
		return fmt.Errorf("%w: a stream of type %d", errMalformed, kind)
	}
	d := codec.NewDecoder(r, msgpack)
	var head pushPullHeader
	if err := d.Decode(&head); err != nil {
		return fmt.Errorf("decode header: %w", err)
	}
	if head.Nodes > 4*maxNodes || head.UserStateLen > maxLocalState {
		return fmt.Errorf("%w: %d nodes and %d bytes of reports", errMalformed, head.Nodes, head.UserStateLen)
	}
	for range head.Nodes {
		var node struct{ Vsn []byte }
		if err := d.Decode(&node); err != nil {
			return fmt.Errorf("decode node: %w", err)
		}
		if len(node.Vsn) < versionCount {
			return fmt.Errorf("%w: a node with %d protocol versions", errMalformed, len(node.Vsn))
		}
	}
	return nil
}

// checkedStream is a stream whose first Read fails unless the stream passes checkStates.
type checkedStream struct {
	net.Conn
	rest io.Reader // nil until the check has passed
}

// Read implements net.Conn.
func (s *checkedStream) Read(p []byte) (int, error) {
	if s.rest == nil {
		var seen bytes.Buffer
		if err := checkStates(io.TeeReader(s.Conn, &seen)); err != nil {
			return 0, err
		}
		s.rest = io.MultiReader(&seen, s.Conn)
	}
	return s.rest.Read(p)
}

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
	all := make([][]byte, 0, packet[1])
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
	return slices.ContainsFunc(messagesIn(packet), isStatusChange)
}

// hasFailure reports whether a packet says that a node is suspect or dead.
func hasFailure(packet []byte) bool {
	return slices.ContainsFunc(messagesIn(packet), func(m []byte) bool { return m[0] == typeSuspect || m[0] == typeDead })
}

func isStatusChange(m []byte) bool {
	return m[0] == typeSuspect || m[0] == typeAlive || m[0] == typeDead
}

// isOnlyNews reports whether a packet spreads a status change and is no part of a probe, whose message would come first.
func isOnlyNews(packet []byte) bool {
	all := messagesIn(packet)
	return len(all) > 0 && isStatusChange(all[0])
}
