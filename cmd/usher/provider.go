package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
)

// Kinds of providers beside OpenID Connect. With ldap and local, the door takes passwords.
const (
	ldapKind  = "ldap"
	localKind = "local"
	samlKind  = "saml"
)

func (p *program) providerCommand() *cli.Command {
	return &cli.Command{
		Name: "provider", Usage: "manage the providers that sign users in",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add a provider by OpenID Connect or SAML, a directory, or the cluster's own users", ArgsUsage: "NAME",
				Description: "For example:\n  usher provider add corp --issuer https://login.corp.example --client-id usher --secret-file secret.txt --allow group:analysts\n" +
					"  usher provider add corp --kind ldap --url ldaps://dc1.corp.example --bind-user usher@corp.example --secret-file secret.txt --allow group:analysts\n" +
					"  usher provider add corp --saml https://login.corp.example/metadata.xml --allow group:analysts\n" +
					"  usher provider add own --kind local\n" +
					"A directory says itself whether it is Active Directory, and where its users are.",
				Flags: providerFlags(), Action: p.action(exactly(1), (*call).providerAdd),
			},
			{
				Name: "set", Usage: "change a provider; what is not given stays", ArgsUsage: "NAME",
				Description: "Users sign in again if others may come in than before, or under other names. What is given with --allow or --scope replaces all that there is.",
				Flags:       providerFlags(), Action: p.action(exactly(1), (*call).providerSet),
			},
			{Name: "list", Usage: "list the providers", Action: p.action(exactly(0), (*call).providerList)},
			{Name: "show", Usage: "show one provider", ArgsUsage: "NAME", Action: p.action(exactly(1), (*call).providerShow)},
			{
				Name: "remove", Usage: "remove a provider that signs nobody in", ArgsUsage: "NAME",
				Flags: []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).providerRemove),
			},
			{
				Name: "metadata", Usage: "print what a provider by SAML has to know of this cluster", ArgsUsage: "NAME",
				Description: "Save it in a file, and give that to the provider. Once the provider is in use, the cluster also serves it below sign_in.url, at /usher/sign-in/metadata.",
				Action:      p.action(exactly(1), (*call).providerMetadata),
			},
			{
				Name: "test", Usage: "ask a provider whether it knows this cluster", ArgsUsage: "NAME",
				Description: "The node that you ask reads what the provider says of itself, and tries client ID and secret. It signs nobody in. A directory tells each step. With --user it is asked for somebody, and on a terminal you can type their password. " +
					"For OpenID Connect and SAML it also shows the last sign-in at any node, and fails if that went wrong.",
				Flags:  []cli.Flag{stringFlag("user", "NAME", "somebody whom a directory should find")},
				Action: p.action(exactly(1), (*call).providerTest),
			},
		},
	}
}

func providerFlags() []cli.Flag {
	return []cli.Flag{
		stringFlag("issuer", "URL", "address of the provider, as its tokens name it; by SAML the entity ID, where the metadata names several"),
		stringFlag("client-id", "ID", "name by which the provider knows this cluster (default by SAML: the address of its metadata)"),
		stringFlag("saml", "FILE|URL", "metadata of a provider by SAML; from an address it is read again and again"),
		stringFlag("secret-file", "FILE", "file with the client's secret, or the password of --bind-user; - is standard input"),
		repeatedFlag("allow", "WHO", "who may come in: domain:corp.example, group:NAME, or everybody who has an account at the provider"),
		stringFlag("kind", "KIND", "ldap for a directory, also Active Directory; local for users whom usher user add makes (default: by OpenID Connect)"),
		repeatedFlag("url", "URL", "server of a directory, such as ldaps://dc1.corp.example; ldap:// has to know StartTLS"),
		stringFlag("bind-user", "NAME", "account that searches the directory, which should be allowed nothing else"),
		stringFlag("ca-file", "FILE", "certificates of who signs those of the directory (default: whom the nodes trust)"),
		stringFlag("keytab", "FILE", "keys of Kerberos, so that browsers in the directory's domain sign in without a password; '' removes them"),
		boolFlag("keytab-rc4", "take its keys for RC4, too, although that is weak"),
		stringFlag("base-dn", "DN", "where the directory's users are (default: the directory says so)"),
		stringFlag("filter", "FILTER", "how a user is found by what they type, such as '(mail={name})'"),
		repeatedFlag("scope", "SCOPE", "scope to request in addition to openid; it replaces the default (email and profile), so name those too"),
		stringFlag("name-claim", "CLAIM", "claim that names the user (default: preferred_username); of a directory an attribute (sAMAccountName or uid), and by SAML, too (the NameID)"),
		stringFlag("groups-claim", "CLAIM", "claim, or attribute by SAML, with the user's groups, such as realm_access.roles; '' for none (default: groups)"),
	}
}

// providerChange changes what the command line gives.
func (c *call) providerChange(s *api.ProviderChange) error {
	for name, to := range map[string]*string{
		"issuer": &s.Issuer, "client-id": &s.ClientID, "name-claim": &s.NameClaim, "groups-claim": &s.GroupsClaim,
		"kind": &s.Kind, "bind-user": &s.BindName, "base-dn": &s.BaseDN, "filter": &s.Filter,
	} {
		if c.cli.IsSet(name) {
			*to = c.cli.String(name)
		}
	}
	for name, to := range map[string]*[]string{"allow": &s.Allow, "scope": &s.Scopes, "url": &s.URLs} {
		if c.cli.IsSet(name) {
			*to = slices.DeleteFunc(c.cli.StringSlice(name), func(v string) bool { return v == "" })
		}
	}
	if c.cli.IsSet("groups-claim") {
		s.NoGroupsClaim = s.GroupsClaim == ""
	}
	if from := c.cli.String("saml"); from != "" {
		if s.Kind != samlKind {
			s.Kind, s.Scopes = samlKind, nil
		}
		if s.MetadataURL, s.MetadataXML = from, ""; !strings.Contains(from, "://") {
			b, err := os.ReadFile(from)
			if err != nil {
				return fmt.Errorf("read metadata: %w", err)
			}
			s.MetadataURL, s.MetadataXML = "", string(b)
		}
	}
	if file := c.cli.String("ca-file"); file != "" {
		b, err := os.ReadFile(file)
		if err != nil {
			return fmt.Errorf("read certificates: %w", err)
		}
		s.CA = string(b)
	}
	if file := c.cli.String("keytab"); file != "" {
		var err error
		if s.Keytab, err = os.ReadFile(file); err != nil {
			return fmt.Errorf("read keytab: %w", err)
		}
		if len(s.Keytab) == 0 {
			return usage("", "%s is empty", file)
		}
	}
	s.KeytabRC4, s.NoKeytab = c.cli.Bool("keytab-rc4"), c.cli.IsSet("keytab") && c.cli.String("keytab") == ""
	if file := c.cli.String("secret-file"); file != "" {
		var err error
		s.Secret, err = pki.ReadSecret(file, "", c.stdinReader(c.ctx))
		return err
	}
	return nil
}

func (c *call) providerAdd() error {
	var change api.ProviderChange
	if err := c.providerChange(&change); err != nil {
		return err
	}
	name := c.arg(0)
	switch {
	case change.Kind == ldapKind && len(change.URLs) == 0:
		return usage("see the example in usher provider add --help", "a directory needs a --url")
	case change.Kind == samlKind && change.MetadataURL+change.MetadataXML == "":
		return usage("see the example in usher provider add --help", "a provider by SAML needs its metadata: --saml")
	case change.Kind == "" && (change.Issuer == "" || change.ClientID == ""):
		return usage("see the example in usher provider add --help", "a provider needs an --issuer and a --client-id")
	case len(change.Allow) == 0 && change.Kind != localKind:
		return usage("use --allow domain:corp.example, --allow group:NAME, or --allow everybody for all who have an account at the provider", "say who may come in")
	}
	p, err := c.providers().add(name, change)
	if err != nil {
		return err
	}
	return c.providerPrint(p)
}

func (c *call) providers() named[api.Provider, api.ProviderChange] {
	return named[api.Provider, api.ProviderChange]{c, "provider", c.api.Provider, c.api.PutProvider, c.api.RemoveProvider, c.providerPrint}
}

func (c *call) providerSet() error {
	all := c.providers()
	p, err := all.one()
	if err != nil {
		return err
	}
	return all.set(p.Name, p.Etag, api.ProviderChange{ProviderSpec: p.ProviderSpec}, c.providerChange)
}

func (c *call) providerList() error {
	return printList(c, c.api.Providers, []string{"PROVIDER", "ISSUER", "ALLOWS", "IN USE"}, func(p api.Provider) []string {
		return []string{p.Name, cmp.Or(p.Issuer+strings.Join(p.URLs, ", "), p.MetadataURL, "the cluster's own users"), strings.Join(p.Allow, ", "), yesNo(p.InUse)}
	})
}

func (c *call) providerShow() error { return c.providers().show() }

func (c *call) providerPrint(p api.Provider) error {
	stale := c.staleNotice(p.Meta)
	if p.Kind == localKind {
		return c.emit(c.cli, p, func(o *printer) {
			stale(o)
			o.facts("provider", p.Name, "in use", yesNo(p.InUse), "has", "the cluster's own users", "changed", c.relativeTime(p.At)+" by "+p.By)
		})
	}
	if p.Kind == ldapKind {
		return c.emit(c.cli, p, func(o *printer) {
			stale(o)
			o.facts(
				"provider", p.Name,
				"in use", yesNo(p.InUse),
				"directory", strings.Join(p.URLs, ", "),
				"searches as", cmp.Or(p.BindName, "nobody"),
				"password", yesNo(p.HasSecret),
				"allows", strings.Join(p.Allow, ", "),
				"users below", cmp.Or(p.BaseDN, "what the directory says"),
				"finds them by", cmp.Or(p.Filter, "their user name"),
				"name from", cmp.Or(p.NameClaim, "sAMAccountName or uid"),
				"own CA", yesNo(p.CA != ""),
				"keytab", yesNo(p.HasKeytab),
				"changed", c.relativeTime(p.At)+" by "+p.By,
			)
		})
	}
	callback := cmp.Or(p.Callback, "unknown until sign_in.url is set")
	if p.Kind == samlKind {
		return c.emit(c.cli, p, func(o *printer) {
			stale(o)
			o.facts(
				"provider", p.Name,
				"in use", yesNo(p.InUse),
				"metadata", cmp.Or(p.MetadataURL, "from a file"),
				"entity ID", cmp.Or(p.Issuer, "what the metadata says"),
				"allows", strings.Join(p.Allow, ", "),
				"name from", cmp.Or(p.NameClaim, "NameID"),
				"groups from", cmp.Or(p.GroupsClaim, "no attribute"),
				"sends users to", callback,
				"changed", c.relativeTime(p.At)+" by "+p.By,
			)
		})
	}
	return c.emit(c.cli, p, func(o *printer) {
		stale(o)
		o.facts(
			"provider", p.Name,
			"in use", yesNo(p.InUse),
			"issuer", p.Issuer,
			"client", p.ClientID,
			"secret", yesNo(p.HasSecret),
			"allows", strings.Join(p.Allow, ", "),
			"scopes", strings.Join(append([]string{"openid"}, p.Scopes...), ", "),
			"name from", p.NameClaim,
			"groups from", cmp.Or(p.GroupsClaim, "no claim"),
			"sends users to", callback,
			"changed", c.relativeTime(p.At)+" by "+p.By,
		)
		for _, warning := range p.Warnings {
			o.line("warning: %s", warning)
		}
	})
}

func (c *call) providerRemove() error {
	all := c.providers()
	p, err := all.one()
	if err != nil {
		return err
	}
	if err := c.confirm("remove provider %s with its secret", p.Name); err != nil {
		return err
	}
	return all.delete(p.Name, p.Etag, p)
}

func (c *call) providerMetadata() error {
	m, err := callAPI(c, func(ctx context.Context) (api.ProviderMetadata, error) { return c.api.ProviderMetadata(ctx, c.arg(0)) })
	if err != nil {
		return err
	}
	return c.emit(c.cli, m, func(o *printer) {
		for text := range strings.Lines(m.XML) {
			o.line("%s", strings.TrimSuffix(text, "\n"))
		}
	})
}

func (c *call) providerTest() error {
	ask := func(ctx context.Context) (api.ProviderTest, error) { return c.api.TestProvider(ctx, c.arg(0)) }
	if user := c.cli.String("user"); user != "" {
		password := ""
		if c.program.terminal.in {
			var err error
			if password, err = c.program.askSecret(c.ctx, "password of "+user+" (empty: only look)"); err != nil {
				return err
			}
		}
		ask = func(ctx context.Context) (api.ProviderTest, error) {
			return c.api.TestProviderWith(ctx, c.arg(0), api.ProviderTestUser{User: user, Password: password})
		}
	}
	t, err := callAPI(c, ask)
	if err != nil {
		return err
	}
	if t.OK || len(t.Steps)+len(t.HostProblems) > 0 { // what was found, also where it came to nothing in the end
		err = c.emit(c.cli, t, func(o *printer) {
			if t.OK && t.Callback != "" {
				o.line("provider %s answers as it should", c.arg(0))
				o.line("it must also know this address, to which it sends users back: %s", t.Callback)
			}
			for _, step := range t.Steps {
				o.line("%s", step)
			}
			for _, problem := range t.HostProblems {
				o.line("warning: %s", problem)
			}
		})
	}
	if err == nil && !t.OK {
		return failed("usher provider show "+c.arg(0)+" lists what this cluster knows of it", "%s", t.Problem)
	}
	return err
}
