package saml

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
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
		errs = append(errs, fmt.Errorf("%.128q is not a valid metadata URL: use one such as https://login.example.com/metadata.xml", cfg.MetadataURL))
	case !discovery.IsSafe(u):
		errs = append(errs, fmt.Errorf("%.128q must use https or be on this machine, because an attacker who intercepts the connection could sign in as any user", cfg.MetadataURL))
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
		EntityID: p.EntityID(redirect), AcsURL: *acs, AssertionConsumerServiceBindings: []string{wire.HTTPPostBinding}, AuthnNameIDFormat: wire.UnspecifiedNameIDFormat,
		MetadataOmitValidUntil: true, RejectSHA1Signatures: true, RejectUnknownConditions: true, ReplayCache: p,
		IgnoreCertificateExpiry: true, // In metadata, a certificate is only a container for a key (Metadata Interoperability Profile 2.5).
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
		return "", err
	}
	return p.address(m, redirect, l)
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
