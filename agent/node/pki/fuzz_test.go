package pki

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func FuzzParseJoinToken(f *testing.F) {
	j, a := testTokens(f)
	for _, s := range []string{j.Reveal(), a.Reveal(), j.Reveal()[:60], "ushj_", "ushj_abcdefgh_", ""} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		tok, err := ParseJoinToken(text)
		checkTokenParse(t, text, tok.Reveal(), tok.ID(), err)
	})
}

func FuzzParseAPIToken(f *testing.F) {
	j, a := testTokens(f)
	for _, s := range []string{a.Reveal(), j.Reveal(), a.Reveal()[:30], "usht_", "usht_abcdefgh_", ""} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		tok, err := ParseAPIToken(text)
		checkTokenParse(t, text, tok.Reveal(), tok.ID(), err)
	})
}

// checkTokenParse checks that an accepted token prints as it was read, and that a rejected one has one of the four token errors.
func checkTokenParse(t *testing.T, text, reveal, id string, err error) {
	if err == nil {
		if reveal != strings.TrimSpace(text) || !validTokenID(id) {
			t.Errorf("the token %q prints as %q, want it unchanged and with a valid ID", text, reveal)
		}
		return
	}
	for _, known := range []error{ErrTokenKind, ErrTokenTruncated, ErrTokenForm, ErrTokenCheckSum} {
		if errors.Is(err, known) {
			return
		}
	}
	t.Errorf("parsing %q returned %v, want one of the four token errors", text, err)
}

func FuzzParseRecoveryKey(f *testing.F) {
	rk, err := NewRecoveryKey(stream(5))
	testkit.OK(f, err)
	for _, s := range []string{rk.Reveal(), strings.ToUpper(rk.Reveal()), rk.Reveal()[:30], "a-b c", ""} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		rk, err := ParseRecoveryKey(text)
		if err != nil {
			if !errors.Is(err, ErrRecoveryForm) && !errors.Is(err, ErrRecoveryCheckSum) {
				t.Errorf("ParseRecoveryKey(%q) = %v, want ErrRecoveryForm or ErrRecoveryCheckSum", text, err)
			}
			return
		}
		again, err := ParseRecoveryKey(rk.Reveal())
		if err != nil || !bytes.Equal(again.Public(), rk.Public()) {
			t.Errorf("the key %q prints as %q (%v), want a text that parses to the same key", text, rk.Reveal(), err)
		}
	})
}

// Frames from the network cause no panic and use bounded memory, and a valid request survives a
// round trip.
func FuzzJoinRequestFrame(f *testing.F) {
	var good bytes.Buffer
	testkit.OK(f, writeFrame(&good, goldenRequest(f)))
	f.Add(good.Bytes())
	f.Add([]byte{0, 0, 0, 2, '{', '}'})
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	f.Fuzz(func(t *testing.T, frame []byte) {
		var first firstFrame
		if readFrame(bytes.NewReader(frame), &first) != nil || first.JoinRequest.check() != nil {
			return
		}
		r := first.JoinRequest
		var out bytes.Buffer
		if err := writeFrame(&out, r); err != nil {
			t.Fatalf("writeFrame of a valid request: %v", err)
		}
		var again JoinRequest
		if err := readFrame(&out, &again); err != nil || again.check() != nil {
			t.Errorf("readFrame of a written request = %v, want a valid request", err)
		}
	})
}

func FuzzJoinReplyFrame(f *testing.F) {
	for _, r := range []joinReply{{Answer: goldenAnswer()}, {Error: goldenError()}} {
		var b bytes.Buffer
		testkit.OK(f, writeFrame(&b, r))
		f.Add(b.Bytes())
	}
	ca := testCA(f, testCluster, "paris", testTime())
	p := testPending(f, testID)
	f.Fuzz(func(t *testing.T, frame []byte) {
		var r joinReply
		if readFrame(bytes.NewReader(frame), &r) != nil || r.Answer == nil {
			return
		}
		if _, err := verifyAnswer(p, JoinRequest{Class: "server"}, ca.cert, *r.Answer); err == nil {
			t.Error("verifyAnswer accepted a response without the node's key, want an error")
		}
	})
}
