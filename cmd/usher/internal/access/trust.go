package access

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// establishTrust finds out without any credential whether address is an admin API whose certificate can be trusted. It returns the
// root to trust, or nil for those of the system. It saves a root that the user has accepted.
func establishTrust(c *command.Call, address string) (root *x509.Certificate, offer api.SignInOffer, err error) {
	try := func(root *x509.Certificate) (api.SignInOffer, error) {
		client, err := c.NewClient(address, "", root)
		if err != nil {
			return api.SignInOffer{}, command.Usage("usher login HOST", "%w", err)
		}
		defer client.Close()
		return c.Invoke(client.SignInOffer)
	}
	if b, err := hex.DecodeString(givenFingerprint(c)); c.CLI.IsSet("fingerprint") && (err != nil || len(b) != sha256.Size) {
		return nil, offer, command.Usage(askFingerprint, "--fingerprint must be a SHA-256 fingerprint, which has 64 hexadecimal digits")
	}
	saved, err := c.SavedRoot(address)
	if err != nil {
		return nil, offer, err
	}
	first := saved
	if c.CLI.IsSet("fingerprint") { // No chain leads to an empty root, so the fingerprint is checked even if the system would do.
		first = new(x509.Certificate)
	}
	offer, err = try(first)
	refused, ok := errors.AsType[*tls.CertificateVerificationError](err)
	if !ok {
		return saved, offer, err
	}
	if root, err = rootOf(refused.UnverifiedCertificates, address, c); err != nil {
		return nil, offer, err
	}
	if err := acceptRoot(c, address, root, saved); err != nil {
		return nil, offer, err
	}
	if offer, err = try(root); err != nil {
		return nil, offer, err
	}
	return root, offer, c.SaveRoot(address, root)
}

// rootOf returns the root at the end of a server's chain, if the chain would be valid with it.
func rootOf(chain []*x509.Certificate, address string, c *command.Call) (*x509.Certificate, error) {
	u, _ := url.Parse(address) // loginAddress has checked it
	root, check := chain[len(chain)-1], x509.VerifyOptions{
		DNSName: u.Hostname(), Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: c.Now(),
	}
	check.Roots.AddCert(root)
	for _, one := range chain[1:] {
		check.Intermediates.AddCert(one)
	}
	if _, err := chain[0].Verify(check); err != nil {
		return nil, fmt.Errorf("%w at %s: %w", api.ErrUnreachable, address, &tls.CertificateVerificationError{Err: err})
	}
	if root.CheckSignature(root.SignatureAlgorithm, root.RawTBSCertificate, root.Signature) != nil {
		return nil, command.Failed("install that CA's root on this computer; if "+c.RootFile(address)+" holds a former root, delete it",
			"the certificate of %s comes from %s, and the server does not send the root, so usher cannot offer to trust it",
			address, output.Printable(root.Issuer.String()))
	}
	return root, nil
}

const askFingerprint = "an administrator gets the right one from usher cluster ca --doors, " +
	"or for a node's own port from usher ca show --output json"

// givenFingerprint returns the digits of --fingerprint, which may also be the whole line that openssl prints.
func givenFingerprint(c *command.Call) string {
	text := strings.NewReplacer(":", "", " ", "").Replace(strings.ToLower(c.CLI.String("fingerprint")))
	return strings.TrimPrefix(strings.TrimPrefix(text, "sha256"), "fingerprint=")
}

// acceptRoot returns an error unless the user vouches for a root. A question is not enough to replace a saved one.
func acceptRoot(c *command.Call, address string, root, saved *x509.Certificate) error {
	fingerprint := fmt.Sprintf("%x", sha256.Sum256(root.Raw))
	u, _ := url.Parse(address) // loginAddress has checked it
	switch {
	case givenFingerprint(c) == fingerprint:
		return nil
	case c.CLI.IsSet("fingerprint") && u.Port() == "" && net.ParseIP(u.Hostname()) != nil: // A door has no private CA for an address.
		return command.Failed(command.FindHost, "the root of %s does not have that fingerprint", address)
	case c.CLI.IsSet("fingerprint"):
		return command.Failed(askFingerprint, "the root of %s does not have that fingerprint, so someone may be impersonating it", address)
	case saved != nil:
		return command.Failed("if the root was replaced, add --fingerprint; "+askFingerprint,
			"the root of %s has changed since you trusted it, so someone may be impersonating it", address)
	case !c.Terminal.In:
		return command.Usage("add --fingerprint; "+askFingerprint, "this computer does not know the root of %s", address)
	}
	fmt.Fprintf(c.Stderr, "This computer does not know the root of %s. Its SHA-256 fingerprint is\n\n  %s\n\n", address, fingerprint)
	return c.Confirm("Is that the fingerprint that your administrator gave you")
}
