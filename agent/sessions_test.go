package agent

import (
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestExpiredCertificateHidesNoLaterOne(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	var files []certs.Files
	for i, host := range []string{"old.example", "new.example", "valid.example"} {
		pair, _ := testkit.Certificate(t, now.AddDate(i, 0, 0), host)
		key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
		testkit.OK(t, err)
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Leaf.Raw})
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)

		name := filepath.Join(t.TempDir(), host)
		testkit.OK(t, os.WriteFile(name, text, 0o600))
		files = append(files, certs.Files{Cert: name, Key: name})
	}
	store, err := certs.Open(files, func() time.Time { return now }, zerolog.Nop())
	testkit.OK(t, err)

	var expired expiredCertificates
	oneExpired := now.Add(time.Hour)
	now = oneExpired
	if got := expired.notices(store); len(got) > 0 {
		t.Errorf("with one expired certificate, the notices are %v, want none, because certificate_ends reports it", got)
	}
	now = now.AddDate(1, 0, 0)
	if got := expired.notices(store); len(got) != 2 || got[0].About != "certificate new.example" || !got[0].Critical {
		t.Errorf("with two, the notices are %v, want a critical one for each", got)
	}

	now = oneExpired // as if the second had been renewed
	if got := expired.notices(store); len(got) != 1 || got[0].About != "certificate old.example" {
		t.Errorf("with one of the two left, the notices are %v, want that one's to stay", got)
	}

	now = oneExpired.Add(-2 * time.Hour) // as if both had been renewed
	if got := expired.notices(store); len(got) > 0 {
		t.Errorf("with none left, the notices are %v, want none", got)
	}
	now = oneExpired
	if got := expired.notices(store); len(got) > 0 {
		t.Errorf("with one expired again, the notices are %v, want none, because certificate_ends reports it", got)
	}
}
