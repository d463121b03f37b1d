package rpc

import (
	"encoding/binary"
	"encoding/json"
	"errors"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// encodeProblem returns p as JSON, or nil if p is nil.
func encodeProblem(p *api.Problem) []byte {
	if p == nil {
		return nil
	}
	b, _ := json.Marshal(p) // cannot fail for strings and numbers
	return b
}

// problemIn decodes a problem from JSON. It returns nil if b does not hold one.
func problemIn(b []byte) *api.Problem {
	p := new(api.Problem)
	if err := json.Unmarshal(b, p); err != nil || p.Code == "" {
		return nil
	}
	return p
}

// WireType is the media type of forwarded commands and their results. They are many and small, so they have a
// binary form and not JSON:
//
//	body            = { record }
//	record          = length(uvarint) fields
//	item's fields   = id(16) known(uvarint) kind token actor command from    texts as length(uvarint) bytes
//	result's fields = flags(1) revision(uvarint) code message problem   problem is JSON
//
// A later version may add fields at the end of a record, which an older one ignores.
const WireType = "application/vnd.usher.commands"

// Body is a request or response body in the WireType format.
type Body interface {
	AppendWire(b []byte) []byte
	ReadWire(b []byte) error // may retain parts of b
}

var (
	_ Body = (*ApplyRequest)(nil)
	_ Body = (*ApplyAnswer)(nil)
)

var errWire = errors.New("the commands are truncated or malformed")

const wireRepeated = 1 << 0

// AppendWire implements Body.
func (r *ApplyRequest) AppendWire(b []byte) []byte {
	for i := range r.Items {
		it := &r.Items[i]
		b = appendRecord(b, func(b []byte) []byte {
			b = append(b, it.ID[:]...)
			b = binary.AppendUvarint(b, it.Known)
			b = appendText(b, it.Kind)
			b = appendText(b, it.Token)
			b = appendText(b, it.Actor)
			b = appendText(b, it.Command)
			return appendText(b, it.From)
		})
	}
	return b
}

// ReadWire implements Body.
func (r *ApplyRequest) ReadWire(b []byte) error {
	return readRecords(b, func(in *wireReader) {
		it := ApplyItem{
			ID: fsm.CommandID(in.take(len(fsm.CommandID{}))), Known: in.uvarint(),
			Kind: string(in.text()), Token: string(in.text()), Actor: string(in.text()), Command: in.text(),
		}
		if len(in.rest) > 0 { // this field is optional
			it.From = string(in.text())
		}
		r.Items = append(r.Items, it)
	})
}

// AppendWire implements Body.
func (a *ApplyAnswer) AppendWire(b []byte) []byte {
	for i := range a.Items {
		it := &a.Items[i]
		b = appendRecord(b, func(b []byte) []byte {
			flags := byte(0)
			if it.Repeated {
				flags |= wireRepeated
			}
			b = append(b, flags)
			b = binary.AppendUvarint(b, it.Revision)
			b = appendText(b, it.Code)
			b = appendText(b, it.Message)
			return appendText(b, encodeProblem(it.Problem))
		})
	}
	return b
}

// ReadWire implements Body.
func (a *ApplyAnswer) ReadWire(b []byte) error {
	return readRecords(b, func(in *wireReader) {
		it := ApplyResult{Repeated: in.take(1)[0]&wireRepeated != 0}
		it.Revision, it.Code, it.Message = in.uvarint(), fsm.Code(in.text()), string(in.text())
		if text := in.text(); len(text) > 0 {
			if it.Problem = problemIn(text); it.Problem == nil {
				in.bad = true
			}
		}
		a.Items = append(a.Items, it)
	})
}

// appendRecord appends a record: a length prefix followed by the bytes that fields appends.
func appendRecord(b []byte, fields func([]byte) []byte) []byte {
	const room = 4 // reserve four bytes for the record's length, a padded uvarint of up to 28 bits
	at := len(b)
	b = fields(append(b, 0, 0, 0, 0))
	n := len(b) - at - room
	for i := range room {
		b[at+i] = byte(n>>(7*i)) & 0x7f
		if i < room-1 {
			b[at+i] |= 0x80
		}
	}
	return b
}

func appendText[T ~string | ~[]byte](b []byte, text T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(text))), text...)
}

// readRecords calls read for each record. It fails if there are more than fsm.MaxEntryItems.
func readRecords(b []byte, read func(*wireReader)) error {
	in := wireReader{rest: b}
	for n := 0; len(in.rest) > 0; n++ {
		record := wireReader{rest: in.text()}
		if in.bad || n == fsm.MaxEntryItems {
			return errWire
		}
		read(&record)
		if record.bad {
			return errWire
		}
	}
	return nil
}

// wireReader decodes fields. After the first error, it sets bad and returns zero values.
type wireReader struct {
	rest []byte
	bad  bool
}

func (r *wireReader) uvarint() uint64 {
	v, n := binary.Uvarint(r.rest)
	if n <= 0 {
		r.bad, r.rest = true, nil
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

// take consumes and returns the next n bytes.
func (r *wireReader) take(n int) []byte {
	if n > len(r.rest) {
		r.bad, r.rest = true, nil
		return make([]byte, n)
	}
	out := r.rest[:n:n]
	r.rest = r.rest[n:]
	return out
}

func (r *wireReader) text() []byte {
	n := r.uvarint()
	if n > uint64(len(r.rest)) {
		r.bad, r.rest = true, nil
		return nil
	}
	return r.take(int(n))
}
