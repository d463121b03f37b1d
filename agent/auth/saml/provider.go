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

// Config describes a provider as it knows this cluster.
type Config struct {
	MetadataURL string   // where the provider says what it is
	Metadata    string   // or what it says: see Shorten
	EntityID    string   // by which it is meant, where its metadata names several; or ""
	ClientID    string   // our entity ID; "": the address of our metadata
	NameClaim   string   // the attribute that names the user; "": the subject's NameID
	GroupsClaim string   // and their groups; "" for none
	Allow       []string // see CheckAllow
	Key         []byte   // see NewKey
	Client      *http.Client
	Now         func() time.Time
}

// Provider is one provider. It is safe for concurrent use.
type Provider struct {
	cfg    Config
	client *http.Client
	about  *discovery.Inquiry[*metadata]
	reach  reachability

	mu    sync.Mutex
	taken map[string]time.Time // IDs of answers, and how long each would hold
	last  *Answer              // for whoever sets it up
}

// New makes a Provider. It asks nobody yet.
func New(cfg Config) *Provider {
	p := &Provider{cfg: cfg, client: discovery.Client(cfg.Client), taken: map[string]time.Time{}}
	p.about = discovery.New(p.name(), cfg.Now, p.ask)
	p.reach.probes = discovery.New("the provider's sign-in page", cfg.Now, p.probe)
	return p
}

// Check checks what an operator says of a provider.
func Check(cfg Config) error {
	var errs []error
	switch u, err := url.Parse(cfg.MetadataURL); {
	case (cfg.MetadataURL == "") == (cfg.Metadata == ""):
		errs = append(errs, errors.New("a provider by SAML has a file or an address with its metadata"))
	case cfg.MetadataURL == "":
		_, _, err := Shorten(cfg.Metadata, cfg.EntityID)
		errs = append(errs, err)
	case err != nil || u.Host == "" || u.User != nil || u.Fragment != "":
		errs = append(errs, fmt.Errorf("%.128q is no address of metadata, such as https://login.example.com/metadata.xml", cfg.MetadataURL))
	case !discovery.IsSafe(u):
		errs = append(errs, fmt.Errorf("%.128q: whoever answers there can sign in as anybody, so it must be https, or on this machine", cfg.MetadataURL))
	}
	for _, allow := range cfg.Allow {
		if strings.HasPrefix(allow, "domain:") {
			errs = append(errs, fmt.Errorf("%.128q: SAML does not tell whether an e-mail address was checked: let in group:NAME, or everybody who has an account there", allow))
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

// ask reads what the provider says of itself.
func (p *Provider) ask(ctx context.Context, _ *metadata) (*metadata, error) {
	text := []byte(p.cfg.Metadata)
	if p.cfg.MetadataURL != "" {
		var err error
		if text, err = p.fetch(ctx); err != nil {
			return nil, account.Fail(account.Unreachable, "%s does not say what it is: %.512s", p.name(), err)
		}
	}
	m, err := readMetadata(text, p.cfg.EntityID)
	if err != nil {
		return nil, account.Fail(account.Unreachable, "%s says something of itself that is of no use: %.512s", p.name(), err)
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
	defer func() { _ = resp.Body.Close() }() // it was read
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("it answers %s", resp.Status)
	}
	return io.ReadAll(resp.Body)
}

// known is the newest metadata that there is. Browsers reach a provider that this node does not.
func (p *Provider) known(ctx context.Context) (*metadata, error) {
	m, err := p.about.Answer(ctx)
	if m != nil {
		return m, nil
	}
	return nil, err
}

// client is this cluster as the library has it. redirect is where browsers are sent back to. The clock is the machine's.
func (p *Provider) service(m *metadata, redirect string) (*wire.ServiceProvider, error) {
	acs, err := url.Parse(redirect)
	if err != nil {
		return nil, err
	}
	s := &wire.ServiceProvider{
		EntityID: p.EntityID(redirect), AcsURL: *acs, AssertionConsumerServiceBindings: []string{wire.HTTPPostBinding}, AuthnNameIDFormat: wire.UnspecifiedNameIDFormat,
		MetadataOmitValidUntil: true, RejectSHA1Signatures: true, RejectUnknownConditions: true, ReplayCache: p,
		IgnoreCertificateExpiry: true, // metadata names keys, and a certificate is how it writes one (Metadata Interoperability Profile 2.5)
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

// EntityID is the name by which the provider has to know this cluster.
func (p *Provider) EntityID(redirect string) string {
	if p.cfg.ClientID != "" {
		return p.cfg.ClientID
	}
	return redirect[:strings.LastIndexByte(redirect, '/')+1] + "metadata"
}

// OwnMetadata is what the provider has to know of this cluster.
func (p *Provider) OwnMetadata(ctx context.Context, redirect string) ([]byte, error) {
	m, _ := p.known(ctx) // without it nobody knows whether requests are to be signed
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

// Address is where the browser goes to sign in.
func (p *Provider) Address(ctx context.Context, redirect string, l account.Login) (string, error) {
	m, err := p.known(ctx)
	if err != nil {
		return "", err
	}
	return p.address(m, redirect, l)
}

// AddressSoon is Address for a user who is signed in still, and can go on without it.
func (p *Provider) AddressSoon(ctx context.Context, redirect string, l account.Login) (string, error) {
	m, err := p.about.Soon(ctx)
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
		return "", fmt.Errorf("make a request to sign in: %w", err)
	}
	r.ID, r.NameIDPolicy = l.ID, nil // which name it sends, the provider's settings say
	to, err := r.Redirect(l.State, s)
	if err != nil {
		return "", fmt.Errorf("make a request to sign in: %w", err)
	}
	return to.String(), nil
}

// SignOutAddress is "": nobody can sign out there without a request that names the session.
func (p *Provider) SignOutAddress(context.Context) string { return "" }

// maxTaken bounds the answers that are remembered. Each was signed by the provider.
const maxTaken = 100_000

// Consume implements wire.AssertionReplayCache.
func (p *Provider) Consume(id string, until time.Time) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.cfg.Now()
	if end, ok := p.taken[id]; ok && now.Before(end) {
		return wire.ErrAssertionReplayed
	}
	if len(p.taken) >= maxTaken {
		for old, end := range p.taken {
			if !now.Before(end) {
				delete(p.taken, old)
			}
		}
		if len(p.taken) >= maxTaken {
			return errors.New("too many answers of the provider within two minutes")
		}
	}
	p.taken[id] = until
	return nil
}
