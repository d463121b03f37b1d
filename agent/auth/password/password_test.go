package password

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"strings"
	"testing"
)

func TestHashIsSaltedAndMatchesOnlyItsPassword(t *testing.T) {
	h := New(1, rand.Reader)
	hash, err := h.Hash(t.Context(), "ada's secret")
	if err != nil || strings.Contains(hash, "secret") {
		t.Fatalf("Hash = %q, %v, want a hash that does not contain the password", hash, err)
	}
	for _, c := range []struct {
		hash, password string
		want           bool
	}{{hash, "ada's secret", true}, {hash, "ada's secre", false}, {hash, "", false}, {"", "", false}, {nobody, "", false}} {
		if got, err := h.Check(t.Context(), c.hash, c.password); got != c.want || err != nil {
			t.Errorf("Check(%q) = %v, %v, want %v", c.password, got, err, c.want)
		}
	}
	if again, _ := h.Hash(t.Context(), "ada's secret"); again == hash {
		t.Error("hashing a password twice gave the same hash, want different salts")
	}
}

// TestCheckAcceptsTheReferenceArgon2Hash checks a hash from the reference implementation:
//
//	printf password | argon2 somesalt -id -t 2 -k 256 -p 1 -e
func TestCheckAcceptsTheReferenceArgon2Hash(t *testing.T) {
	const hash = "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4"
	if got, err := New(1, rand.Reader).Check(t.Context(), hash, "password"); !got || err != nil {
		t.Errorf("Check = %v, %v, want true", got, err)
	}
}

func TestCheckWaitsWhileAllCoresAreBusy(t *testing.T) {
	h := New(1, rand.Reader)
	h.cores <- struct{}{}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := h.Check(ctx, "", "a"); !errors.Is(err, context.Canceled) {
		t.Errorf("Check while busy = %v, want context.Canceled", err)
	}
	<-h.cores
	if _, err := h.Check(t.Context(), "", "a"); err != nil {
		t.Error(err)
	}
}

func TestCheckRejectsMalformedAndTooCostlyHashes(t *testing.T) {
	salt := base64.RawStdEncoding.EncodeToString(make([]byte, 16))
	for _, hash := range []string{
		"secret", "$argon2i$v=19$m=64,t=1,p=1$" + salt + "$" + salt,
		"$argon2id$v=19$m=9999999,t=1,p=1$" + salt + "$" + salt, "$argon2id$v=19$m=64,t=0,p=1$" + salt + "$" + salt,
		"$argon2id$v=19$m=64,t=1,p=1$" + salt + "$", "$argon2id$v=19$m=64,t=1,p=1$!$" + salt,
	} {
		if _, err := New(1, rand.Reader).Check(t.Context(), hash, ""); err == nil {
			t.Errorf("Check with the hash %s returned no error, want one", hash)
		}
	}
}

func BenchmarkCheck(b *testing.B) {
	h := New(1, rand.Reader)
	for b.Loop() {
		_, _ = h.Check(b.Context(), "", "a")
	}
}
