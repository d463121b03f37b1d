package saml

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	wire "github.com/crewjam/saml"
	dsig "github.com/russellhaering/goxmldsig"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/internal/discovery"
)

// Config describes a provider and this cluster's registration with it.
type Config struct {
	MetadataURL string   // where to fetch the provider's metadata
	Metadata    string   // the metadata itself, instead of a URL: see Shorten
	EntityID    string   // selects the provider if the metadata lists several
	ClientID    string   // this cluster's entity ID; "" means the URL of its metadata
	NameClaim   string   // attribute with the user's name; "" means the subject's NameID
	GroupsClaim string   // where to find the user's groups; "" for none
	Allow       []string // see CheckAllow
	Key         []byte   // see NewKey
	Client      *http.Client
	Now         func() time.Time
}

// Provider is a client for one identity provider. It is safe for concurrent use.
type Provider struct {
	cfg           Config
	client        *http.Client
	metadataCache *discovery.Cache[*metadata]
	reach         reachability
	blocked       atomic.Pointer[time.Time] // when a sign-in last failed for lack of metadata; nil once that is loaded

	mu      sync.Mutex
	usedIDs map[string]time.Time // expiry times of used assertions, by ID
	last    *Answer              // the last response, for troubleshooting
}

// New returns a Provider. It sends no requests yet.
func New(cfg Config) *Provider {
	p := &Provider{cfg: cfg, client: discovery.Client(cfg.Client), usedIDs: map[string]time.Time{}}
	p.metadataCache = discovery.New(p.name(), cfg.Now, p.loadMetadata)
	p.reach.probes = discovery.New("the provider's sign-in page", cfg.Now, p.probe)
	return p
}

// Check validates a provider's configuration.
func Check(cfg Config) error {
	var errs []error
	switch u, err := url.Parse(cfg.MetadataURL); {
	case (cfg.MetadataURL == "") == (cfg.Metadata == ""):
		errs = append(errs, errors.New("a SAML provider needs either a metadata file or a metadata URL"))
	case cfg.MetadataURL == "":
		_, _, err := Shorten(cfg.Metadata, cfg.EntityID)
		errs = append(errs, err)
	case err != nil || u.Host == "" || u.User != nil || u.Fragment != "":
		errs = append(errs, fmt.Errorf("%.128q is not a valid metadata URL: use one such as https://login.example.com/metadata.xml",
			cfg.MetadataURL))
	case !discovery.IsSafe(u):
		errs = append(errs, fmt.Errorf("%.128q must use https or be on this machine, "+
			"because an attacker who intercepts the connection could sign in as any user", cfg.MetadataURL))
	}
	for _, allow := range cfg.Allow {
		if strings.HasPrefix(allow, "domain:") {
			errs = append(errs, fmt.Errorf("%.128q is not supported, because SAML does not say whether an e-mail address is "+
				"verified: use group:NAME, or everybody to allow all accounts", allow))
			continue
		}
		errs = append(errs, account.CheckAllow(allow))
	}
	return errors.Join(errs...)
}

func (p *Provider) name() string {
	if p.cfg.MetadataURL == "" {
		return "the provider"
	}
	return "the provider with metadata at " + p.cfg.MetadataURL
}

// loadMetadata loads and parses the provider's metadata.
func (p *Provider) loadMetadata(ctx context.Context, _ *metadata) (*metadata, error) {
	text := []byte(p.cfg.Metadata)
	if p.cfg.MetadataURL != "" {
		var err error
		if text, err = p.fetch(ctx); err != nil {
			return nil, account.Fail(account.Unreachable, "%s did not return its metadata: %.512s", p.name(), err)
		}
	}
	m, err := readMetadata(text, p.cfg.EntityID)
	if err != nil {
		return nil, account.Fail(account.Unreachable, "%s has unusable metadata: %.512s", p.name(), err)
	}
	p.blocked.Store(nil)
	return m, nil
}

func (p *Provider) fetch(ctx context.Context) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, p.cfg.MetadataURL, nil)
	if err != nil {
		return nil, err
	}
	resp, err := p.client.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }() // The body has been read.
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the response status is %s", resp.Status)
	}
	return io.ReadAll(resp.Body)
}

// known returns the latest metadata even if refreshing it fails, because browsers may still reach a provider that this node cannot.
func (p *Provider) known(ctx context.Context) (*metadata, error) {
	m, err := p.metadataCache.Get(ctx)
	if m != nil {
		return m, nil
	}
	return nil, err
}

// service returns the SAML library's configuration for this cluster. redirect is the URL to which browsers return. The library uses
// the system clock, not Config.Now.
func (p *Provider) service(m *metadata, redirect string) (*wire.ServiceProvider, error) {
	acs, err := url.Parse(redirect)
	if err != nil {
		return nil, err
	}
	s := &wire.ServiceProvider{
		EntityID: p.EntityID(redirect), AcsURL: *acs,
		AssertionConsumerServiceBindings: []string{wire.HTTPPostBinding},
		AuthnNameIDFormat:                wire.UnspecifiedNameIDFormat,
		MetadataOmitValidUntil:           true,
		RejectSHA1Signatures:             true,
		RejectUnknownConditions:          true,
		ReplayCache:                      p,
		// In metadata, a certificate is only a container for a key (Metadata Interoperability Profile 2.5).
		IgnoreCertificateExpiry: true,
	}
	if len(p.cfg.Key) > 0 {
		cert, key, err := readKey(p.cfg.Key)
		if err != nil {
			return nil, err
		}
		s.Certificate, s.Key = cert, key
	}
	if m != nil {
		if s.IDPMetadata = m.forLibrary(); m.Role.WantsSigned {
			s.SignatureMethod = dsig.RSASHA256SignatureMethod
		}
	}
	return s, nil
}

// EntityID returns the entity ID under which this cluster must be registered at the provider.
func (p *Provider) EntityID(redirect string) string {
	if p.cfg.ClientID != "" {
		return p.cfg.ClientID
	}
	return redirect[:strings.LastIndexByte(redirect, '/')+1] + "metadata"
}

// OwnMetadata returns this cluster's metadata, for import at the provider.
func (p *Provider) OwnMetadata(ctx context.Context, redirect string) ([]byte, error) {
	m, _ := p.known(ctx) // The provider's metadata is optional here. It only says whether requests must be signed.
	s, err := p.service(m, redirect)
	if err != nil {
		return nil, err
	}
	b, err := xml.MarshalIndent(s.Metadata(), "", "  ")
	if err != nil {
		return nil, fmt.Errorf("write metadata: %w", err)
	}
	return append(append([]byte(xml.Header), b...), '\n'), nil
}

// Address returns the URL to which the browser is redirected to sign in.
func (p *Provider) Address(ctx context.Context, redirect string, l account.Login) (string, error) {
	m, err := p.known(ctx)
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) { // Ignore the failure if the browser has disconnected.
			now := p.cfg.Now()
			p.blocked.Store(&now)
		}
		return "", err
	}
	return p.address(m, redirect, l)
}

// Fault says why nobody can sign in at this node, or returns "". It ignores invalid responses, because any visitor can post one.
func (p *Provider) Fault() string {
	if at := p.blocked.Load(); at != nil && p.cfg.Now().Sub(*at) < account.FaultLife {
		return "the provider's metadata cannot be loaded"
	}
	return ""
}

// AddressSoon is like Address but gives up quickly. It is for rechecking a user who is still signed in and can continue without the
// provider.
func (p *Provider) AddressSoon(ctx context.Context, redirect string, l account.Login) (string, error) {
	m, err := p.metadataCache.Soon(ctx)
	if err == nil {
		err = p.reach.check(ctx)
	}
	if err != nil {
		return "", err
	}
	return p.address(m, redirect, l)
}

func (p *Provider) address(m *metadata, redirect string, l account.Login) (string, error) {
	s, err := p.service(m, redirect)
	if err != nil {
		return "", err
	}
	r, err := s.MakeAuthenticationRequest(m.at, wire.HTTPRedirectBinding, wire.HTTPPostBinding)
	if err != nil {
		return "", fmt.Errorf("create a sign-in request: %w", err)
	}
	r.ID, r.NameIDPolicy = l.ID, nil // Leave the NameID format to the provider's settings.
	to, err := r.Redirect(l.State, s)
	if err != nil {
		return "", fmt.Errorf("create a sign-in request: %w", err)
	}
	return to.String(), nil
}

// SignOutAddress returns "", because a SAML sign-out needs a request that names the session.
func (p *Provider) SignOutAddress(context.Context) string { return "" }

// maxUsedIDs limits the size of the replay cache. Only assertions that the provider has signed enter it.
const maxUsedIDs = 100_000

// Consume implements wire.AssertionReplayCache.
func (p *Provider) Consume(id string, until time.Time) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.cfg.Now()
	if end, ok := p.usedIDs[id]; ok && now.Before(end) {
		return wire.ErrAssertionReplayed
	}
	if len(p.usedIDs) >= maxUsedIDs {
		for old, end := range p.usedIDs {
			if !now.Before(end) {
				delete(p.usedIDs, old)
			}
		}
		if len(p.usedIDs) >= maxUsedIDs {
			return errors.New("too many responses from the provider within two minutes")
		}
	}
	p.usedIDs[id] = until
	return nil
}

// keyLife is the lifetime of the cluster's certificate, which is never renewed. Most providers use only its key, but AD FS checks
// the expiry.
const keyLife = 20 * 365 * 24 * time.Hour

// NewKey generates the key and certificate that identify this cluster to a provider, in PEM. The key signs requests and decrypts
// responses, which requires RSA.
func NewKey(now time.Time) ([]byte, error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, fmt.Errorf("generate a key: %w", err)
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	if err != nil {
		return nil, fmt.Errorf("generate a serial number: %w", err)
	}
	cert := &x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: "usher"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(keyLife),
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create a certificate: %w", err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode a key: %w", err)
	}
	return append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})...), nil
}

// readKey parses the output of NewKey.
func readKey(text []byte) (*x509.Certificate, *rsa.PrivateKey, error) {
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil, nil, fmt.Errorf("read this cluster's SAML key: %w", err)
	}
	key, ok := pair.PrivateKey.(*rsa.PrivateKey)
	if !ok {
		return nil, nil, errors.New("this cluster's SAML key is not an RSA key")
	}
	return pair.Leaf, key, nil
}

// reachability decides whether signed-in users can be sent to the provider for a recheck. With SAML only browsers have to reach
// the provider, so a failed probe can also mean that this node is behind a firewall. Rechecks must not stop in that case.
type reachability struct {
	probes   *discovery.Cache[struct{}]
	reached  atomic.Bool // a probe has received a response at least once
	signedIn atomic.Bool // a browser has brought a valid response at least once
}

// check returns an error if the provider seems to be down. It waits for a second at most.
func (r *reachability) check(ctx context.Context) error {
	_, err := r.probes.Soon(ctx)
	// If browsers reach the provider but no probe ever has, a failed probe says nothing about the provider, so ignore it.
	if r.signedIn.Load() && !r.reached.Load() {
		return nil
	}
	return err
}

// noteSignIn records that a user has signed in. After the first sign-in, when the provider is known to be up, it sends one probe to
// find out whether this node can reach the provider.
func (r *reachability) noteSignIn(ctx context.Context) {
	if !r.signedIn.Swap(true) {
		_, _ = r.probes.Soon(ctx) // Probe once, to learn whether this node can reach the provider too. A response sets reached.
	}
}

// probe checks that the provider's sign-in page responds.
func (p *Provider) probe(ctx context.Context, _ struct{}) (struct{}, error) {
	m, err := p.known(ctx)
	if err != nil {
		return struct{}{}, err
	}
	// The sign-in page is on the same host as the metadata, so loading the metadata has already shown that the host responds.
	if hostOf(m.at) == hostOf(p.cfg.MetadataURL) {
		p.reach.reached.Store(true)
		return struct{}{}, nil
	}
	if err := p.head(ctx, m.at); err != nil {
		return struct{}{}, account.Fail(account.Unreachable, "the provider's sign-in page does not respond: %.512s", err)
	}
	return struct{}{}, nil
}

// head sends a HEAD request to the provider, and returns an error if there is no response or the status is 502 or higher. Lower
// statuses count as success, because working providers answer a request without SAMLRequest with 400, 405 or 500.
func (p *Provider) head(ctx context.Context, address string) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodHead, address, nil)
	if err != nil {
		return err
	}
	resp, err := p.client.Do(r)
	if err != nil {
		return err
	}
	_ = resp.Body.Close() // there is no body
	if resp.StatusCode >= http.StatusBadGateway {
		return fmt.Errorf("its status is %s", resp.Status)
	}
	p.reach.reached.Store(true)
	return nil
}

func hostOf(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return u.Host
}
