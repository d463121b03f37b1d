package pass

import (
	"encoding/binary"
	"time"
)

// A frame in another site's page gets its pass from a window, by way of scripts. So both its answer and its pass are of kinds of their
// own: who gets hold of them has no pass for a window, from which those of other hosts and of consoles are made.

// SealFrameAnswer is SealAnswer for a frame.
func (s *Sealer) SealFrameAnswer(a *Answer) (string, error) { return s.sealAnswer(FrameAnswered, a) }

// OpenFrameAnswer reads one. Whether it is for who brings it, For says.
func (s *Sealer) OpenFrameAnswer(text string) (*Answer, error) {
	return s.openAnswer(FrameAnswered, text)
}

// EncodeFramed is the pass as it is sealed for a frame that gets it at that time.
func (p *Pass) EncodeFramed(handed time.Time) ([]byte, error) {
	b, err := p.Encode()
	return append(binary.BigEndian.AppendUint64(nil, uint64(handed.Unix())), b...), err //nolint:gosec // read back as it was
}

// OpenFramed reads what was sealed of that: the pass for Decode, and the time.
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
