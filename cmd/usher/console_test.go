package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestConsoleAnswersWhatANewcomerAsks(t *testing.T) {
	testtier.Cluster(t, "starts a cluster for each case")
	outdatedForm := func(s *adminSite) string {
		return submitted("applications/wiki/maintenance", "etag=1", "text=Back soon")(s)
	}
	creator := func(s *adminSite) string {
		_, row, _ := strings.Cut(opened("access")(s), `data-key="ada"`)
		return row
	}

	for name, tt := range map[string]struct {
		given []siteAction
		safeguardCell
	}{
		"access is checked without a path": {withGrant, shows(opened("people/may?user=ada&application=wiki"), "ada may not open /")},
		"but not before the form is sent":  {withGrant, shows(opened("people/may"), "no: may not open")},
		"a conflict is explained once":     {nil, shows(outdatedForm, "Review the form", "Back soon", "no: ead it again")},
		"a token has its creator":          {withLeaver, shows(creator, `data-l="Created by"`)},
		"a sign-out that ends a session names the tokens": {
			[]siteAction{mustRun("token create ada --role admin"), mustRun("setting set user.source header"), visitAsAda},
			shows(submitted("sign-user-out", "user=ada"), "with warnings", "usher token revoke"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inSite(t, tt.given, func(s *adminSite) { expectShown(s.T, tt.do(s), tt.want) })
		})
	}
}

// visitAsAda opens a session for a user whom a trusted proxy names.
func visitAsAda(s *adminSite) string {
	mustRun("setting set door.trusted_networks 10.9.9.9/32 --yes")(s)
	r, err := http.NewRequestWithContext(s.T.Context(), http.MethodGet, s.Node(1).Door()+"/doc/sales", nil)
	testkit.OK(s.T, err)
	r.Host = "wiki.internal"
	r.Header.Set("X-Forwarded-User", "ada")

	response, err := s.Browser().Do(r)
	testkit.OK(s.T, err)
	testkit.OK(s.T, response.Body.Close())
	return response.Status
}
