package command

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/keypair"
)

// RootFile returns the path of the root that usher login saves for an address, or "" if there can be none.
func (p *Program) RootFile(address string) string {
	u, err := url.Parse(strings.ToLower(address))
	if err != nil || u.Scheme != "https" || p.ConfigDir == "" {
		return ""
	}
	// QueryEscape leaves no character that a file name cannot have.
	return filepath.Join(p.ConfigDir, "usher", "roots", url.QueryEscape(strings.TrimSuffix(u.Host, ":443"))+".pem")
}

// SavedRoot returns the root that this user trusts for an address, or nil if the system's roots apply.
func (p *Program) SavedRoot(address string) (*x509.Certificate, error) {
	const limit = 64 << 10
	b, err := durable.ReadFile(p.RootFile(address), limit)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // see above
	}
	var roots []*x509.Certificate
	if err == nil {
		roots, err = keypair.ParseRoots(b)
	}
	if err != nil {
		return nil, Failed("remove the file, and run usher login again", "read the root in %s: %w", p.RootFile(address), err)
	}
	return roots[0], nil
}

// SaveRoot makes root the only one that this user's commands trust for an address.
func (p *Program) SaveRoot(address string, root *x509.Certificate) error {
	path := p.RootFile(address)
	if path == "" {
		return Failed("set HOME", "cannot save the root: this user has no configuration directory")
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return WriteAtomically(path, func(f *os.File) error { return pem.Encode(f, &pem.Block{Type: "CERTIFICATE", Bytes: root.Raw}) })
}

// NewClient returns a client that trusts only root, or the system's roots if that is nil.
func (p *Program) NewClient(address, token string, root *x509.Certificate) (*api.Client, error) {
	cfg := api.ClientConfig{Address: address, Token: token, UserAgent: "usher/" + p.Build.Version, Dial: p.Dial}
	cfg.Announce, cfg.Warn = p.announce, p.caution
	if root != nil {
		cfg.TLS = &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}
		cfg.TLS.RootCAs.AddCert(root)
	}
	if strings.HasPrefix(address, "https:") {
		cfg.Dial = dialHealthy(cfg)
		cfg.Proxy = p.fallbackProxy(address, (&net.Dialer{Timeout: directTime}).Dial)
	}
	return api.NewClient(cfg)
}

// IsLocalAddress reports whether an address of the API or the console is on this machine.
func IsLocalAddress(address string) bool {
	u, err := url.Parse(address)
	if IsSocket(address) || err != nil {
		return IsSocket(address)
	}
	ip := net.ParseIP(u.Hostname())
	return u.Hostname() == "localhost" || u.Hostname() == "" || ip.IsLoopback() || ip.IsUnspecified()
}

// FindHost is the advice for an address that is not the admin API's.
const FindHost = "use the console's host name, which an administrator sets with usher console --host NAME"

// ExplainConnection adds advice to an error if it means that there is no usable admin API at an address.
func ExplainConnection(err error, address string) error {
	if _, explained := errors.AsType[*Failure](err); explained || !errors.Is(err, api.ErrUnreachable) {
		return err
	}
	_, wrongName := errors.AsType[x509.HostnameError](err)
	_, invalid := errors.AsType[x509.CertificateInvalidError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	_, unknownName := errors.AsType[*net.DNSError](err)
	_, noResponse := errors.AsType[net.Error](err)
	next := FindHost
	switch {
	case wrongName:
		next = "the certificate is for another name: " + FindHost + "; a node's own port with api.tls: internal needs its IP address"
	case invalid:
		next = "check this computer's clock; an administrator can check the certificate with usher cluster certificate list"
	case untrusted:
		next = "run usher login " + strings.TrimPrefix(address, "https://") + ", which lets you trust the certificate's root"
	case IsLocalAddress(address):
		return err
	case unknownName:
		next = "check the host name, and whether this computer is on the network that knows it; usher uses no proxy"
	case noResponse:
		next = "check the address and this computer's network; if the cluster is up, " + FindHost
	case strings.HasPrefix(address, "http:"):
		next = "use https:// instead of http://, and replace the token if one was sent; " + FindHost
	}
	return NewFailure(ExitUnreachable, err, next)
}
