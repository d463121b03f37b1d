package projection

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/saml"
	"github.com/ushercluster/usher/fsm"
)

// samlConfig returns the SAML configuration of a provider, without its key.
func samlConfig(row *fsm.Provider) saml.Config {
	return saml.Config{
		MetadataURL: row.Metadata.URL, Metadata: row.Metadata.Text, EntityID: row.Issuer, ClientID: row.ClientID, NameClaim: row.NameClaim, GroupsClaim: row.GroupsClaim,
		Allow: row.Allow,
	}
}

// openSAML returns a client for a SAML provider. It decrypts the key with which the cluster authenticates to the provider.
func (p *Projection) openSAML(v fsm.View, row *fsm.Provider) (*saml.Provider, error) {
	c := samlConfig(row)
	key, err := p.providerSecret(v, row)
	if err != nil {
		return nil, err
	}
	c.Key, c.Client, c.Now = []byte(key), guardedClient(p.egress), p.Now
	return saml.New(c), nil
}

// validateSAML validates a SAML provider and strips the unused parts of its metadata, which is 100 KiB for AD FS.
func validateSAML(row *fsm.Provider) error {
	if err := saml.Check(samlConfig(row)); err != nil || row.Metadata.Text == "" {
		return err
	}
	var err error
	row.Metadata.Text, row.Issuer, err = saml.Shorten(row.Metadata.Text, row.Issuer)
	return err
}

// callbackIn returns the URL to which identity providers redirect users, or "" if sign_in.url is not set.
func callbackIn(v fsm.View) string {
	at := strings.TrimSuffix(fsm.SignInURL.In(v), "/")
	if at == "" {
		return ""
	}
	return at + fsm.DoorOwnPath.In(v) + "sign-in/callback"
}

var errNoURL = fmt.Errorf("there is no sign-in address; set %s to a URL such as https://bi.example.com", signInURL)

// ProviderMetadata returns the cluster's own SAML metadata, for configuring the named identity provider.
func (p *Projection) ProviderMetadata(ctx context.Context, name string) (api.ProviderMetadata, error) {
	v := p.View()
	row, callback := v.Provider(name), callbackIn(v)
	switch {
	case row == nil || row.Kind != fsm.ProviderSAML:
		return api.ProviderMetadata{}, fmt.Errorf("there is no SAML provider %.64q", name)
	case callback == "":
		return api.ProviderMetadata{}, errNoURL
	}
	s, err := p.openSAML(v, row)
	if err != nil {
		return api.ProviderMetadata{}, err
	}
	text, err := s.OwnMetadata(ctx, callback)
	return api.ProviderMetadata{XML: string(text), EntityID: s.EntityID(callback), Callback: callback, Address: strings.TrimSuffix(callback, "callback") + "metadata"}, err
}

// trySAML implements TryDirectory for a SAML provider by describing its metadata.
func (p *Projection) trySAML(ctx context.Context, v fsm.View, row *fsm.Provider, user string, report func(format string, args ...any)) error {
	callback := callbackIn(v)
	if user != "" {
		return errors.New("a SAML provider cannot look up users; only LDAP and local providers can")
	}
	if callback == "" {
		return errNoURL
	}
	s, err := p.openSAML(v, row)
	if err != nil {
		return err
	}
	if err := s.Describe(ctx, report); err != nil {
		return err
	}
	report("register this cluster with the provider as %s; run usher provider metadata %s for the other details", s.EntityID(callback), row.Name)
	return nil
}
