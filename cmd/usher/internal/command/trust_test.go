package command

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestConnectionErrorsGetTheirOwnAdvice(t *testing.T) {
	refused, other := &net.OpError{Op: "dial", Err: errors.New("refused")}, errors.New("a different service responded")
	for _, c := range []struct {
		address string
		cause   error
		want    string
	}{
		{"https://bi.lan", &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}}, "run usher login bi.lan"},
		{"https://bi.lan", &tls.CertificateVerificationError{Err: x509.CertificateInvalidError{Reason: x509.Expired}}, "clock"},
		{"https://bi.lan", &net.OpError{Op: "dial", Err: &net.DNSError{}}, "check the host name"},
		{"https://bi.lan", refused, "this computer's network"},
		{"https://bi.lan", other, "usher console --host"},
		{"http://bi.lan", other, "use https://"},
		{"http://127.0.0.1:14748", refused, "is the agent running?"},
		{"unix:/run/usher.sock", refused, "is the agent running?"},
	} {
		err := ExplainConnection(fmt.Errorf("%w: %w", api.ErrUnreachable, c.cause), c.address)
		if f := new(Program).Explain(err); f.Code != ExitUnreachable || !strings.Contains(f.Next, c.want) {
			t.Errorf("%v at %s: exit %d, %q; want exit 4 and the advice %q", c.cause, c.address, f.Code, f.Next, c.want)
		}
	}
}
