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

// Provider kinds other than OpenID Connect. With ldap and local, users enter their passwords at the door.
const (
	ldapKind  = "ldap"
	localKind = "local"
	samlKind  = "saml"
)

func (p *program) providerCommand() *cli.Command {
	return &cli.Command{
		Name: "provider", Usage: "manage the identity providers that sign users in",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add an identity provider: OpenID Connect, SAML, an LDAP directory, or local users", ArgsUsage: "NAME",
				Description: "For example:\n" +
					"  usher provider add corp --issuer https://login.corp.example --client-id usher --secret-file secret.txt " +
					"--allow group:analysts\n" +
					"  usher provider add corp --kind ldap --url ldaps://dc1.corp.example --bind-user usher@corp.example " +
					"--secret-file secret.txt --allow group:analysts\n" +
					"  usher provider add corp --saml https://login.corp.example/metadata.xml --allow group:analysts\n" +
					"  usher provider add own --kind local\n" +
					"usher detects whether a directory is Active Directory, and where its users are.",
				Flags: providerFlags(), Action: p.action(exactly(1), (*call).providerAdd),
			},
			{
				Name: "set", Usage: "change a provider; omitted flags keep their values", ArgsUsage: "NAME",
				Description: "Users must sign in again if the change affects who may sign in or what their user names are. --allow " +
					"and --scope replace the current lists.",
				Flags: providerFlags(), Action: p.action(exactly(1), (*call).providerSet),
			},
			{Name: "list", Usage: "list the providers", Action: p.action(exactly(0), (*call).providerList)},
			{Name: "show", Usage: "show one provider", ArgsUsage: "NAME", Action: p.action(exactly(1), (*call).providerShow)},
			{
				Name: "remove", Usage: "remove a provider that is not in use", ArgsUsage: "NAME",
				Flags: []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).providerRemove),
			},
			{
				Name: "metadata", Usage: "print this cluster's SAML metadata", ArgsUsage: "NAME",
				Description: "Save the metadata to a file and give it to the identity provider. Once the provider is in use, the " +
					"cluster also serves the metadata under sign_in.url, at /usher/sign-in/metadata.",
				Action: p.action(exactly(1), (*call).providerMetadata),
			},
			{
				Name: "test", Usage: "test the connection to a provider", ArgsUsage: "NAME",
				Description: "The responding node fetches the provider's metadata and tests the client ID and secret, without " +
					"signing anyone in. For a directory, the command reports each step; --user also looks up a user and, on a " +
					"terminal, lets you test their password. For OpenID Connect and SAML, it also shows the latest sign-in at " +
					"any node, and fails if that sign-in failed.",
				Flags:  []cli.Flag{stringFlag("user", "NAME", "user to look up in the directory")},
				Action: p.action(exactly(1), (*call).providerTest),
			},
		},
	}
}

func providerFlags() []cli.Flag {
	return []cli.Flag{
		stringFlag("issuer", "URL", "issuer URL, as it appears in the provider's tokens; for SAML, the entity ID if the metadata contains several"),
		stringFlag("client-id", "ID", "this cluster's client ID at the provider (default for SAML: the URL of the cluster's metadata)"),
		stringFlag("saml", "FILE|URL", "metadata of a SAML provider; a URL is fetched again periodically"),
		stringFlag("secret-file", "FILE", "file that contains the client secret, or the password of --bind-user; - is standard input"),
		repeatedFlag("allow", "WHO", "who may sign in: domain:corp.example, group:NAME, or everybody (all accounts at the provider)"),
		stringFlag("kind", "KIND", "ldap for a directory, including Active Directory; local for users created with usher user add (default: OpenID Connect)"),
		repeatedFlag("url", "URL", "LDAP server, such as ldaps://dc1.corp.example; ldap:// requires StartTLS"),
		stringFlag("bind-user", "NAME", "account for searching the directory; it should have no other permissions"),
		stringFlag("ca-file", "FILE", "CA certificates for verifying the LDAP server (default: the nodes' system CAs)"),
		stringFlag("keytab", "FILE", "Kerberos keytab, so that browsers in the directory's domain sign in without a password; '' removes it"),
		boolFlag("keytab-rc4", "also accept the keytab's RC4 keys, which are weak"),
		stringFlag("base-dn", "DN", "base DN for user searches (default: detected from the directory)"),
		stringFlag("filter", "FILTER", "LDAP filter that finds a user by the name that they enter, such as '(mail={name})'"),
		repeatedFlag("scope", "SCOPE", "scope to request in addition to openid; replaces the defaults (email and profile), so list those too"),
		stringFlag("name-claim", "CLAIM", "claim or attribute that holds the user name (default: preferred_username; for LDAP "+
			"sAMAccountName or uid; for SAML the NameID)"),
		stringFlag("groups-claim", "CLAIM", "claim or SAML attribute that holds the user's groups, such as realm_access.roles; '' for none (default: groups)"),
	}
}

// providerChange updates s with the flags that are set on the command line.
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
		return usage("see the example in usher provider add --help", "an LDAP provider needs --url")
	case change.Kind == samlKind && change.MetadataURL+change.MetadataXML == "":
		return usage("see the example in usher provider add --help", "a SAML provider needs its metadata in --saml")
	case change.Kind == "" && (change.Issuer == "" || change.ClientID == ""):
		return usage("see the example in usher provider add --help", "an OpenID Connect provider needs --issuer and --client-id")
	case len(change.Allow) == 0 && change.Kind != localKind:
		return usage("use --allow domain:corp.example, --allow group:NAME, or --allow everybody for all who have an account at the provider", "a provider needs --allow, which says who may sign in")
	}
	p, err := c.providers().add(name, change)
	if err != nil {
		return err
	}
	return c.providerPrint(p)
}

func (c *call) providers() named[api.Provider, api.ProviderChange] {
	return newNamed(c, "provider", c.api.Provider, c.api.PutProvider, c.api.RemoveProvider, (*call).providerPrint)
}

func (c *call) providerSet() error {
	all := c.providers()
	p, err := all.one()
	if err != nil {
		return err
	}
	return all.set(p.Name, p.Etag, api.ProviderChange{ProviderSpec: p.ProviderSpec}, (*call).providerChange)
}

func (c *call) providerList() error {
	return printList(c, c.api.Providers, []string{"PROVIDER", "ISSUER", "ALLOWS", "IN USE"}, func(p api.Provider) []string {
		return []string{p.Name, cmp.Or(p.Issuer+strings.Join(p.URLs, ", "), p.MetadataURL, "local users"), strings.Join(p.Allow, ", "), yesNo(p.InUse)}
	})
}

func (c *call) providerShow() error { return c.providers().show() }

func (c *call) providerPrint(p api.Provider) error {
	if p.Kind == localKind {
		return c.printState(p, p.Meta, func(o *printer) {
			o.facts("provider", p.Name, "in use", yesNo(p.InUse), "has", "local users", "changed", c.relativeTime(p.At)+" by "+p.By)
		})
	}
	if p.Kind == ldapKind {
		return c.printState(p, p.Meta, func(o *printer) {
			o.facts(
				"provider", p.Name,
				"in use", yesNo(p.InUse),
				"directory", strings.Join(p.URLs, ", "),
				"searches as", cmp.Or(p.BindName, "nobody"),
				"password", yesNo(p.HasSecret),
				"allows", strings.Join(p.Allow, ", "),
				"users below", cmp.Or(p.BaseDN, "detected from the directory"),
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
		return c.printState(p, p.Meta, func(o *printer) {
			o.facts(
				"provider", p.Name,
				"in use", yesNo(p.InUse),
				"metadata", cmp.Or(p.MetadataURL, "from a file"),
				"entity ID", cmp.Or(p.Issuer, "taken from the metadata"),
				"allows", strings.Join(p.Allow, ", "),
				"name from", cmp.Or(p.NameClaim, "NameID"),
				"groups from", cmp.Or(p.GroupsClaim, "no attribute"),
				"sends users to", callback,
				"changed", c.relativeTime(p.At)+" by "+p.By,
			)
		})
	}
	return c.printState(p, p.Meta, func(o *printer) {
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
	m, err := invokeWith(c, c.api.ProviderMetadata, c.arg(0))
	if err != nil {
		return err
	}
	return c.printResult(m, func(o *printer) {
		for text := range strings.Lines(m.XML) {
			o.line("%s", strings.TrimSuffix(text, "\n"))
		}
	})
}

func (c *call) providerTest() error {
	test := func(ctx context.Context) (api.ProviderTest, error) { return c.api.TestProvider(ctx, c.arg(0)) }
	if user := c.cli.String("user"); user != "" {
		password := ""
		if c.terminal.in {
			var err error
			if password, err = c.askSecret(c.ctx, "password of "+user+" (leave empty to only look up the user)"); err != nil {
				return err
			}
		}
		test = func(ctx context.Context) (api.ProviderTest, error) {
			return c.api.TestProviderWith(ctx, c.arg(0), api.ProviderTestUser{User: user, Password: password})
		}
	}
	t, err := callAPI(c, test)
	if err != nil {
		return err
	}
	if t.OK || len(t.Steps)+len(t.HostProblems) > 0 { // print the findings even if the test failed
		err = c.printResult(t, func(o *printer) {
			if t.OK && t.Callback != "" {
				o.line("provider %s responds correctly", c.arg(0))
				o.line("make sure that this redirect URI is registered with the provider: %s", t.Callback)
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
		return failed("usher provider show "+c.arg(0)+" shows the provider's configuration", "%s", t.Problem)
	}
	return err
}
