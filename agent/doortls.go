package agent

import (
	"crypto/ecdsa"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
)

// openDoorCertificates loads the door's certificate files. It returns nil if none are configured.
func openDoorCertificates(cfg config.Door, n *node.Node) (*certs.Store, error) {
	if len(cfg.TLSCerts) == 0 {
		return nil, nil //nolint:nilnil // see above
	}
	files := make([]certs.Files, len(cfg.TLSCerts))
	for i, cert := range cfg.TLSCerts {
		files[i] = certs.Files{Cert: cert, Key: cfg.TLSKeys[i]}
	}
	s, err := certs.Open(files, n.Now, logs.For(n.Log, "door"))
	if err != nil {
		return nil, config.Permanent(fmt.Errorf("certificate of the door (--door-cert, --door-key): %w", err))
	}
	return s, nil
}

func doorCertificateGauge(s *certs.Store) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_door_certificate_end_timestamp_seconds", Help: "Earliest expiry among the door's certificate files, in Unix seconds; 0 if it has none.",
	}, func() float64 { return float64(max(s.Ends().Unix(), 0)) })
}

// doorTLS provides the TLS configuration for users' connections to the door.
type doorTLS struct {
	*node.Node
	cfg       config.Door
	certs     *certs.Store // the configured certificate files; nil if there are none
	vault     *vault.Vault
	advertise string // this node's address
}

// ownCertLife is the lifetime of a door certificate signed by the cluster's CA.
const ownCertLife = 30 * 24 * time.Hour

// config returns the door's TLS configuration, or nil if the door serves plain HTTP.
func (d *doorTLS) config() *tls.Config {
	var get func(*tls.ClientHelloInfo) (*tls.Certificate, error)
	switch {
	case d.cfg.TLS == config.DoorTLSInternal:
		issued := certs.NewIssued(d.issue, d.Now, logs.For(d.Log, "door"))
		issued.Signer, get = d.signer, issued.Get
	case d.certs != nil:
		get = d.certs.Get
	default:
		return nil
	}
	return &tls.Config{GetCertificate: get, MinVersion: tls.VersionTLS12, CipherSuites: doorSuites(), Time: d.Now}
}

// covers returns a function that reports whether the door has a certificate for a host, or nil without TLS. With the cluster's
// internal CA, every host counts as covered. See projection.Config.Certificate.
func (d *doorTLS) covers() func(host string) bool {
	switch {
	case d.cfg.TLS == config.DoorTLSInternal:
		return func(string) bool { return true }
	case d.certs != nil:
		return d.certs.Covers
	}
	return nil
}

// doorSuites returns the door's TLS 1.2 cipher suites: Go's defaults without the CBC suites. TLS 1.3 has no CBC suites.
func doorSuites() []uint16 {
	return []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	}
}

// signer returns the certificate of the current signing CA, which changes after usher ca rotate.
func (d *doorTLS) signer() []byte {
	if c := d.View().Cluster(); c != nil && len(c.Roots) > 0 {
		return c.Roots[0]
	}
	return nil
}

// issue signs a certificate for this door with the cluster's CA.
func (d *doorTLS) issue(pub *ecdsa.PublicKey) ([][]byte, error) {
	ca, err := d.vault.CA(d.View())
	if err != nil {
		return nil, err
	}
	leaf, err := ca.IssueDoor(pub, pki.DoorSubject{Node: d.Name(), Addresses: d.addresses()}, d.Now(), ownCertLife)
	if err != nil {
		return nil, err
	}
	return [][]byte{leaf, ca.CertDER()}, nil
}

// addresses returns the known IP addresses at which users may reach the door: the public, listen and advertised addresses.
func (d *doorTLS) addresses() []netip.Addr {
	var out []netip.Addr
	hosts := []string{d.cfg.PublicName}
	for _, hostPort := range []string{d.cfg.Listen, d.advertise} {
		if host, _, err := net.SplitHostPort(hostPort); err == nil {
			hosts = append(hosts, host)
		}
	}
	for _, host := range hosts {
		if ip, err := netip.ParseAddr(host); err == nil && !ip.IsUnspecified() && !slices.Contains(out, ip.Unmap().WithZone("")) {
			out = append(out, ip.Unmap().WithZone(""))
		}
	}
	return out
}
