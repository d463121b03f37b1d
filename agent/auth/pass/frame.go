package pass

import (
	"encoding/binary"
	"time"
)

// A frame embedded in another site's page gets its sign-in cookie from a top-level window, through scripts. Its Answer and its
// cookie therefore have their own kinds. An attacker who obtains them does not have a top-level sign-in cookie, from which the
// cookies for other hosts and for consoles are derived.

// SealFrameAnswer is SealAnswer for a frame.
func (s *Sealer) SealFrameAnswer(a *Answer) (string, error) { return s.sealAnswer(FrameAnswered, a) }

// OpenFrameAnswer opens the result of SealFrameAnswer. The caller must then check it with Answer.For.
func (s *Sealer) OpenFrameAnswer(text string) (*Answer, error) {
	return s.openAnswer(FrameAnswered, text)
}

// EncodeFramed serializes the Pass for a frame, together with the time at which the frame receives it.
func (p *Pass) EncodeFramed(handed time.Time) ([]byte, error) {
	b, err := p.Encode()
	return append(binary.BigEndian.AppendUint64(nil, uint64(handed.Unix())), b...), err //nolint:gosec // decoding reverses the conversion
}

// OpenFramed opens a frame's sign-in cookie. It returns the encoded Pass, for Decode, and the time at which the frame received it.
func (s *Sealer) OpenFramed(text string) (plain []byte, handed time.Time, err error) {
	b, err := s.Open(Framed, text)
	if err != nil {
		return nil, handed, err
	}
	if len(b) < 8 {
		return nil, handed, errPass
	}
	return b[8:], time.Unix(int64(binary.BigEndian.Uint64(b)), 0), nil //nolint:gosec // as EncodeFramed wrote it
}
