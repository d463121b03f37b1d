package sessions

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// The functions in this file comment on a command that has succeeded, so they do not fail if a request does.

// KnownApplications returns the cluster's applications, or none if they cannot be read.
func KnownApplications(c *command.Call) grant.Applications {
	all, _ := command.Invoke(c, c.API.ApplicationAccess)
	return grant.ApplicationsIn(all.Items)
}

// WarnOfDefault says that a command has gone to the unused default application, and prints the right command for each alternative. It
// does nothing without alternatives.
func WarnOfDefault(c *command.Call, alternatives []string, right func(quoted string) string) {
	if len(alternatives) > 0 {
		c.Warn("this has no effect, because it refers to application default, which has no engine; name the application:")
	}
	for _, one := range alternatives[:min(len(alternatives), 10)] {
		fmt.Fprintln(c.Stderr, "  "+output.Printable(right(output.ShellQuote(one))))
	}
}

// PrintAudience says who can open a document or a path of an application, or the application if both are empty. It prints nothing with
// --output json.
func PrintAudience(c *command.Call, application, document, path string) error {
	if c.CLI.String("output") == command.FormatJSON {
		return nil
	}
	what := "application " + application
	if document == "*" {
		document = "" // Most applications have no documents, and their pages open with any grant.
	} else if document+path != "" {
		what = document + path + " in " + what
	}
	a, err := command.Request(c, func(ctx context.Context) (api.Audience, error) {
		return c.API.Audience(ctx, application, document, path)
	})
	if err == nil {
		return c.Print(a, func(o *output.Printer) { o.Line("who can open %s: %s", what, output.Audience(&a)) })
	}
	c.Warn("cannot tell who can open %s now (%v); check with usher route explain", what, err)
	return nil
}

// WarnOfSignInHost warns if a change has left sign_in.url at a host for which isStale returns true. better is the origin to suggest.
func WarnOfSignInHost(c *command.Call, isStale func(host string) bool, better string) {
	all, _ := command.InvokeWith(c, c.API.ExportSettings, false)
	provider := all.Settings[string(fsm.SignInProvider)]
	u, err := url.Parse(all.Settings[string(fsm.SignInURL)])
	if err != nil || u.Host == "" || provider == "" {
		return
	}
	if isStale(strings.ToLower(u.Hostname())) {
		c.Warn("users still sign in at %s (sign_in.url), so that name must keep pointing to the doors; to move the sign-in, run "+
			"usher provider use %s --url %s", u, provider, better)
	}
}

// warnOfLostHosts warns if users sign in at a host that an application had before a change, but no longer has.
func warnOfLostHosts(c *command.Call, before, after []string) {
	kept := safeguard.HostNames(after)
	lost := slices.DeleteFunc(safeguard.HostNames(before), func(host string) bool { return slices.Contains(kept, host) })
	if len(lost) > 0 {
		WarnOfSignInHost(c, func(host string) bool { return certs.Matches(lost, host) }, "https://HOST")
	}
}
