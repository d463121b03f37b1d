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

// samlConfig is what the state says of a provider by SAML.
func samlConfig(row *fsm.Provider) saml.Config {
	return saml.Config{
		MetadataURL: row.Metadata.URL, Metadata: row.Metadata.Text, EntityID: row.Issuer, ClientID: row.ClientID, NameClaim: row.NameClaim, GroupsClaim: row.GroupsClaim,
		Allow: row.Allow,
	}
}

// openSAML opens the key by which the provider knows this cluster, too.
func (p *Projection) openSAML(v fsm.View, row *fsm.Provider) (*saml.Provider, error) {
	c := samlConfig(row)
	key, err := p.providerSecret(v, row)
	if err != nil {
		return nil, err
	}
	c.Key, c.Client, c.Now = []byte(key), guardedClient(p.egress), p.Now
	return saml.New(c), nil
}

// validateSAML leaves out of the metadata what nobody needs: that of AD FS has 100 KiB.
func validateSAML(row *fsm.Provider) error {
	if err := saml.Check(samlConfig(row)); err != nil || row.Metadata.Text == "" {
		return err
	}
	var err error
	row.Metadata.Text, row.Issuer, err = saml.Shorten(row.Metadata.Text, row.Issuer)
	return err
}

// callbackIn is where providers send users back to; "" while nobody has said where users sign in.
func callbackIn(v fsm.View) string {
	at := strings.TrimSuffix(v.Text(signInURL), "/")
	if at == "" {
		return ""
	}
	return at + v.Text("door.own_path") + "sign-in/callback"
}

var errNoURL = fmt.Errorf("users have no address to sign in at: set %s, such as https://bi.example.com", signInURL)

// ProviderMetadata is what a provider by SAML has to know of this cluster.
func (p *Projection) ProviderMetadata(ctx context.Context, name string) (api.ProviderMetadata, error) {
	v := p.View()
	row, callback := v.Provider(name), callbackIn(v)
	switch {
	case row == nil || row.Kind != fsm.ProviderSAML:
		return api.ProviderMetadata{}, fmt.Errorf("there is no provider %.64q by SAML", name)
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

// trySAML tells what the provider says of itself.
func (p *Projection) trySAML(ctx context.Context, v fsm.View, row *fsm.Provider, user string, tell func(format string, args ...any)) error {
	callback := callbackIn(v)
	if user != "" {
		return errors.New("a provider by SAML tells nothing of a user who is not there: only a directory can be asked for one")
	}
	if callback == "" {
		return errNoURL
	}
	s, err := p.openSAML(v, row)
	if err != nil {
		return err
	}
	if err := s.Describe(ctx, tell); err != nil {
		return err
	}
	tell("it has to know this cluster as %s; usher provider metadata %s prints the rest", s.EntityID(callback), row.Name)
	return nil
}
