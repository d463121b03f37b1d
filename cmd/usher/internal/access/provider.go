package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// maxProviderFile is the size limit in bytes for metadata, certificates and keytabs. The API accepts no larger request.
const maxProviderFile = 1 << 20

// Provider kinds other than OpenID Connect. With ldap and local, users enter their passwords at the door.
const (
	ldapKind  = "ldap"
	localKind = "local"
	samlKind  = "saml"
)

func providerCommand(p *command.Program) *cli.Command {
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
				Flags: providerFlags(), Action: p.Action(command.Exactly(1), providerAdd),
			},
			{
				Name: "set", Usage: "change a provider; omitted flags keep their values", ArgsUsage: "NAME",
				Description: "Users must sign in again if the change removes an entry of --allow, or affects their user names. " +
					"--allow and --scope replace the current lists.",
				Flags: providerFlags(), Action: p.Action(command.Exactly(1), providerSet),
			},
			providerUseCommand(p),
			{Name: "list", Usage: "list the providers", Action: p.Action(command.Exactly(0), providerList)},
			{Name: "show", Usage: "show one provider", ArgsUsage: "NAME", Action: p.Action(command.Exactly(1), providerShow)},
			{
				Name: "remove", Usage: "remove a provider that is not in use", ArgsUsage: "NAME",
				Flags: []cli.Flag{command.YesFlag()}, Action: p.Action(command.Exactly(1), providerRemove),
			},
			{
				Name: "metadata", Usage: "print this cluster's SAML metadata", ArgsUsage: "NAME",
				Description: "Save the metadata to a file and give it to the identity provider. Once the provider is in use, the " +
					"cluster also serves the metadata under sign_in.url, at /usher/sign-in/metadata.",
				Action: p.Action(command.Exactly(1), providerMetadata),
			},
			{
				Name: "test", Usage: "test the connection to a provider", ArgsUsage: "NAME",
				Description: "The responding node fetches the provider's metadata and tests the client ID and secret, without " +
					"signing anyone in. For a directory, the command reports each step; --user also looks up a user and, on a " +
					"terminal, lets you test their password. For OpenID Connect and SAML, it also shows the latest sign-in at " +
					"any node, and fails if that sign-in failed.",
				Flags:  []cli.Flag{command.StringFlag("user", "NAME", "user to look up in the directory")},
				Action: p.Action(command.Exactly(1), providerTest),
			},
		},
	}
}

func providerFlags() []cli.Flag {
	return []cli.Flag{
		command.StringFlag("issuer", "URL",
			"issuer URL, as it appears in the provider's tokens; for SAML, the entity ID if the metadata contains several"),
		command.StringFlag("client-id", "ID",
			"this cluster's client ID at the provider (default for SAML: the URL of the cluster's metadata)"),
		command.StringFlag("saml", "FILE|URL", "metadata of a SAML provider; a URL is fetched again periodically"),
		command.StringFlag("secret-file", "FILE",
			"file that contains the client secret, or the password of --bind-user; - is standard input"),
		command.RepeatedFlag("allow", "WHO",
			"who may sign in: domain:corp.example, group:NAME, or everybody (all accounts at the provider)"),
		command.StringFlag("kind", "KIND",
			"ldap for a directory, including Active Directory; local for users created with usher user add (default: OpenID Connect)"),
		command.RepeatedFlag("url", "URL", "LDAP server, such as ldaps://dc1.corp.example; ldap:// requires StartTLS"),
		command.StringFlag("bind-user", "NAME", "account for searching the directory; it should have no other permissions"),
		command.StringFlag("ca-file", "FILE", "CA certificates for verifying the LDAP server (default: the nodes' system CAs)"),
		command.StringFlag("keytab", "FILE",
			"Kerberos keytab, so that browsers in the directory's domain sign in without a password; '' removes it"),
		command.BoolFlag("keytab-rc4", "also accept the keytab's RC4 keys, which are weak"),
		command.StringFlag("base-dn", "DN", "base DN for user searches (default: detected from the directory)"),
		command.StringFlag("filter", "FILTER", "LDAP filter that finds a user by the name that they enter, such as '(mail={name})'"),
		command.RepeatedFlag("scope", "SCOPE",
			"scope to request in addition to openid; replaces the defaults (email and profile), so list those too"),
		command.StringFlag("name-claim", "CLAIM", "claim or attribute that holds the user name (default: preferred_username; for LDAP "+
			"sAMAccountName or uid; for SAML the NameID)"),
		command.StringFlag("groups-claim", "CLAIM",
			"claim or SAML attribute that holds the user's groups, such as realm_access.roles; '' for none (default: groups)"),
		command.YesFlag(),
	}
}

// providerChange updates s with the flags that are set on the command line.
func providerChange(c *command.Call, s *api.ProviderChange) error {
	for name, to := range map[string]*string{
		"issuer": &s.Issuer, "client-id": &s.ClientID, "name-claim": &s.NameClaim, "groups-claim": &s.GroupsClaim,
		"kind": &s.Kind, "bind-user": &s.BindName, "base-dn": &s.BaseDN, "filter": &s.Filter,
	} {
		if c.CLI.IsSet(name) {
			*to = c.CLI.String(name)
		}
	}
	for name, to := range map[string]*[]string{"allow": &s.Allow, "scope": &s.Scopes, "url": &s.URLs} {
		if c.CLI.IsSet(name) {
			*to = slices.DeleteFunc(c.CLI.StringSlice(name), func(v string) bool { return v == "" })
		}
	}
	if c.CLI.IsSet("groups-claim") {
		s.NoGroupsClaim = s.GroupsClaim == ""
	}
	if from := c.CLI.String("saml"); from != "" {
		if s.Kind != samlKind {
			s.Kind, s.Scopes = samlKind, nil
		}
		if s.MetadataURL, s.MetadataXML = from, ""; !strings.Contains(from, "://") {
			text, err := readProviderText(from)
			if err != nil {
				return fmt.Errorf("read metadata: %w", err)
			}
			s.MetadataURL, s.MetadataXML = "", text
		}
	}
	if file := c.CLI.String("ca-file"); file != "" {
		text, err := readProviderText(file)
		if err != nil {
			return fmt.Errorf("read certificates: %w", err)
		}
		s.CA = text
	}
	if file := c.CLI.String("keytab"); file != "" {
		var err error
		if s.Keytab, err = durable.ReadFile(file, maxProviderFile); err != nil {
			return fmt.Errorf("read keytab: %w", err)
		}
		if len(s.Keytab) == 0 {
			return command.Usage("", "%s is empty", file)
		}
	}
	s.KeytabRC4, s.NoKeytab = c.CLI.Bool("keytab-rc4"), c.CLI.IsSet("keytab") && c.CLI.String("keytab") == ""
	if file := c.CLI.String("secret-file"); file != "" {
		var err error
		s.Secret, err = pki.ReadSecret(file, "", c.StdinReader(c.Ctx))
		return err
	}
	return nil
}

func providerAdd(c *command.Call) error {
	var change api.ProviderChange
	if err := providerChange(c, &change); err != nil {
		return err
	}
	name := c.Arg(0)
	switch {
	case change.Kind == ldapKind && len(change.URLs) == 0:
		return command.Usage("see the example in usher provider add --help", "an LDAP provider needs --url")
	case change.Kind == samlKind && change.MetadataURL+change.MetadataXML == "":
		return command.Usage("see the example in usher provider add --help", "a SAML provider needs its metadata in --saml")
	case change.Kind == "" && (change.Issuer == "" || change.ClientID == ""):
		return command.Usage("see the example in usher provider add --help", "an OpenID Connect provider needs --issuer and --client-id")
	case len(change.Allow) == 0 && change.Kind != localKind:
		return command.Usage("use --allow domain:corp.example, --allow group:NAME, or --allow everybody for all who have an account "+
			"at the provider", "a provider needs --allow, which says who may sign in")
	}
	p, err := providers(c).Add(name, change)
	if err != nil {
		return err
	}
	if err := providerPrint(c, p); err != nil || c.CLI.String("output") == command.FormatJSON {
		return err
	}
	next := "usher provider use " + name
	if change.Kind == localKind {
		next = "add users with usher user add NAME, then run " + next
	}
	return c.Print(p, func(o *output.Printer) { o.Line("next: %s", next) })
}

func providers(c *command.Call) command.Resource[api.Provider, api.ProviderChange] {
	return command.NewResource(c, "provider", c.API.Provider, c.API.PutProvider, c.API.RemoveProvider, providerPrint)
}

func providerSet(c *command.Call) error {
	all := providers(c)
	p, err := all.Fetch()
	if err != nil {
		return err
	}
	return all.Set(p.Name, p.Etag, api.ProviderChange{ProviderSpec: p.ProviderSpec}, providerChange)
}

func providerList(c *command.Call) error {
	return c.PrintList(c.API.Providers, []string{"PROVIDER", "ISSUER", "ALLOWS", "IN USE"}, func(p api.Provider) []string {
		allows, inUse := strings.Join(p.Allow, ", "), output.YesNo(p.InUse)
		switch users := excerpt.List(p.LocalUsers, 5, ", "); {
		case users != "" && p.Kind == ldapKind:
			allows += ", and the local users " + users
		case users != "" && !p.InUse:
			inUse = "no, but its users can sign in"
		}
		if len(p.JWTIssuers) > 0 {
			allows += "; sign_in.jwt also admits tokens from " + excerpt.List(p.JWTIssuers, 5, ", ")
		}
		return []string{p.Name, cmp.Or(p.Issuer+strings.Join(p.URLs, ", "), p.MetadataURL, "local users"), allows, inUse}
	})
}

func providerShow(c *command.Call) error { return providers(c).Show() }

func providerPrint(c *command.Call, p api.Provider) error {
	if p.Kind == localKind {
		return c.PrintState(p, p.Meta, func(o *output.Printer) {
			o.Facts("provider", p.Name, "in use", output.YesNo(p.InUse), "has", "local users",
				"can sign in", excerpt.List(p.LocalUsers, 20, ", "), "changed", c.RelativeTime(p.At)+" by "+p.By)
		})
	}
	if p.Kind == ldapKind {
		return c.PrintState(p, p.Meta, func(o *output.Printer) {
			o.Facts(
				"provider", p.Name,
				"in use", output.YesNo(p.InUse),
				"directory", strings.Join(p.URLs, ", "),
				"searches as", cmp.Or(p.BindName, "nobody"),
				"password", output.YesNo(p.HasSecret),
				"allows", strings.Join(p.Allow, ", "),
				"also local users", excerpt.List(p.LocalUsers, 20, ", "),
				"users below", cmp.Or(p.BaseDN, "detected from the directory"),
				"finds them by", cmp.Or(p.Filter, "their user name"),
				"name from", cmp.Or(p.NameClaim, "sAMAccountName or uid"),
				"own CA", output.YesNo(p.CA != ""),
				"keytab", output.YesNo(p.HasKeytab),
				"changed", c.RelativeTime(p.At)+" by "+p.By,
			)
		})
	}
	callback := cmp.Or(p.Callback, "unknown until sign_in.url is set")
	if p.Kind == samlKind {
		return c.PrintState(p, p.Meta, func(o *output.Printer) {
			o.Facts(
				"provider", p.Name,
				"in use", output.YesNo(p.InUse),
				"metadata", cmp.Or(p.MetadataURL, "from a file"),
				"entity ID", cmp.Or(p.Issuer, "taken from the metadata"),
				"allows", strings.Join(p.Allow, ", "),
				"name from", cmp.Or(p.NameClaim, "NameID"),
				"groups from", cmp.Or(p.GroupsClaim, "no attribute"),
				"sends users to", callback,
				"changed", c.RelativeTime(p.At)+" by "+p.By,
			)
		})
	}
	return c.PrintState(p, p.Meta, func(o *output.Printer) {
		o.Facts(
			"provider", p.Name,
			"in use", output.YesNo(p.InUse),
			"issuer", p.Issuer,
			"client", p.ClientID,
			"secret", output.YesNo(p.HasSecret),
			"allows", strings.Join(p.Allow, ", "),
			"scopes", strings.Join(append([]string{"openid"}, p.Scopes...), ", "),
			"name from", p.NameClaim,
			"groups from", cmp.Or(p.GroupsClaim, "no claim"),
			"sends users to", callback,
			"changed", c.RelativeTime(p.At)+" by "+p.By,
		)
		o.Warnings(p.Warnings)
	})
}

func providerRemove(c *command.Call) error {
	all := providers(c)
	p, err := all.Fetch()
	if err != nil {
		return err
	}
	if err := c.Confirm("remove provider %s with its secret", p.Name); err != nil {
		return err
	}
	return all.Delete(p.Name, p.Etag, p)
}

func providerMetadata(c *command.Call) error {
	m, err := c.InvokeWith(c.API.ProviderMetadata, c.Arg(0))
	if err != nil {
		return err
	}
	return c.Print(m, func(o *output.Printer) {
		for text := range strings.Lines(m.XML) {
			o.Line("%s", strings.TrimSuffix(text, "\n"))
		}
	})
}

func providerTest(c *command.Call) error {
	test := func(ctx context.Context) (api.ProviderTest, error) { return c.API.TestProvider(ctx, c.Arg(0)) }
	if user := c.CLI.String("user"); user != "" {
		password := ""
		if c.Terminal.In {
			var err error
			if password, err = c.AskSecret(c.Ctx, "password of "+user+" (leave empty to only look up the user)"); err != nil {
				return err
			}
		}
		test = func(ctx context.Context) (api.ProviderTest, error) {
			return c.API.TestProviderWith(ctx, c.Arg(0), api.ProviderTestUser{User: user, Password: password})
		}
	}
	t, err := c.Request(test)
	if err != nil {
		return err
	}
	if t.OK || len(t.Steps)+len(t.HostProblems) > 0 { // print the findings even if the test failed
		err = c.Print(t, func(o *output.Printer) {
			if t.OK && t.Callback != "" {
				o.Line("provider %s responds correctly", c.Arg(0))
				o.Line("make sure that this redirect URI is registered with the provider: %s", t.Callback)
			}
			for _, step := range t.Steps {
				o.Line("%s", step)
			}
			o.Warnings(t.HostProblems)
		})
	}
	if err == nil && !t.OK {
		return command.Failed("usher provider show "+c.Arg(0)+" shows the provider's configuration", "%s", t.Problem)
	}
	return err
}

func readProviderText(path string) (string, error) {
	file, err := durable.ReadFile(path, maxProviderFile)
	if err != nil {
		return "", err
	}
	return charset.Decode(file)
}
