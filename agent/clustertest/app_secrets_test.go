package clustertest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestAuthorsManageOnlyTheSecretsOfTheirApps(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		s.succeeds(s.admin.PutAppSecret(ctx, "hr", "PASSWORD", "theirs"))
		if s.Central() == s.Node(3) {
			t.Fatal("the author's node is central, want it to forward the commands")
		}

		s.succeeds(s.sales.PutAppSecret(ctx, "sales", "PASSWORD", "mine"))
		own, err := s.sales.AppSecrets(ctx, "sales")
		s.equal("the number of the author's secrets", fmt.Sprint(len(own.Items), err), "1 <nil>")
		testkit.OK(t, s.sales.RemoveAppSecret(ctx, "sales", "PASSWORD"))

		client := func(spec api.TokenSpec) *api.Client {
			token, err := s.admin.CreateToken(ctx, spec)
			testkit.OK(t, err)
			s.Settle()
			c, err := api.NewClient(api.ClientConfig{Address: "http://" + s.Node(3).Config.API.Listen, Dial: s.User.DialContext, Token: token.Secret})
			testkit.OK(t, err)
			return c
		}
		for who, c := range map[string]*api.Client{
			"another app's author": s.sales,
			"one file's author":    client(api.TokenSpec{Name: "file", Role: "author", Documents: []string{"apps/hr/logo.png"}}),
			"an operator":          client(api.TokenSpec{Name: "operator", Role: "operator"}),
		} {
			_, set := c.PutAppSecret(ctx, "hr", "PASSWORD", "mine")
			_, list := c.AppSecrets(ctx, "hr")
			remove := c.RemoveAppSecret(ctx, "hr", "PASSWORD")
			_, forTasks := c.PutSecret(ctx, "hook", "mine")
			for _, err := range []error{set, list, remove, forTasks} {
				s.equal("the result for "+who, problemCode(err), api.CodeDenied)
			}
			c.Close()
		}

		all := client(api.TokenSpec{Name: "all", Role: "author"})
		defer all.Close()
		s.succeeds(all.PutAppSecret(ctx, "hr", "PASSWORD", "ours"))
	})
}

func TestEngineThatDoesNotConfineSecretsGetsNoneUntilItRestarts(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		e := s.engines[0]
		for _, outdated := range []bool{true, false} {
			e.mu.Lock()
			e.outdated = outdated
			e.mu.Unlock()
			time.Sleep(10 * time.Second)
			s.succeeds(s.sales.PutAppSecret(t.Context(), "sales", "LD_PRELOAD", "mine"))
			time.Sleep(5 * time.Minute)

			e.mu.Lock()
			s.equal("whether the engine has the secret", e.secrets.Apps["sales"].Variables["LD_PRELOAD"] != nil, !outdated)
			e.mu.Unlock()
			status, err := e.node.API().Status(t.Context())
			s.succeeds(status, err)
			s.equal("whether a warning asks for a restart", strings.Contains(fmt.Sprint(status.Warnings), "too old to get secrets"), outdated)
		}
	})
}
