package vault

import (
	"bytes"
	"testing"

	"github.com/ushercluster/usher/agent/auth/cookie"
)

func TestConsolePasses(t *testing.T) {
	ring := []cookie.Key{{ID: 2, Key: [32]byte{2}}, {ID: 1, Key: [32]byte{1}}}
	with := func(keys ...cookie.Key) ConsolePasses {
		return ConsolePasses{Keys: func() []cookie.Key { return keys }}
	}
	plain := []byte("who it is")
	sealed, err := with(ring[0]).Seal(plain)
	if err != nil || bytes.Contains(sealed, plain) {
		t.Fatalf("%q, %v", sealed, err)
	}
	if again, _ := with(ring[0]).Seal(plain); bytes.Equal(again, sealed) {
		t.Error("twice the same")
	}
	if got, err := with(cookie.Key{ID: 3}, ring[0]).Open(sealed); err != nil || !bytes.Equal(got, plain) {
		t.Errorf("with a newer key before it: %q, %v", got, err)
	}
	for i := range sealed {
		bad := bytes.Clone(sealed)
		bad[i] ^= 1
		if got, err := with(ring...).Open(bad); err == nil {
			t.Fatalf("byte %d changed: %q", i, got)
		}
		if _, err := with(ring...).Open(sealed[:i]); err == nil {
			t.Fatalf("%d bytes are taken", i)
		}
	}
	for name, p := range map[string]ConsolePasses{"no key": with(), "an older one": with(ring[1]), "another of that number": with(cookie.Key{ID: 2})} {
		if got, err := p.Open(sealed); err == nil {
			t.Errorf("%s: %q", name, got)
		}
	}
	if _, err := with().Seal(plain); err == nil {
		t.Error("sealed without a key")
	}
}
