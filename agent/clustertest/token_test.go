package clustertest

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// A scoped token allows only its documents on every node, and the cluster records its last use.
func TestScopedTokenAllowsOnlyItsDocuments(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.API.Listen = n.Host.IP() + ":14748" })
		ctx, root := t.Context(), c.Node(1).API()
		for _, name := range []string{"sales", "hr"} {
			_, err := root.PutTask(ctx, name, api.TaskSpec{Document: name, Every: api.Duration(24 * time.Hour)})
			testkit.OK(t, err)
		}
		made, err := root.CreateToken(ctx, api.TokenSpec{Name: "reloads", Role: "runner", Documents: []string{"sales*"}})
		testkit.OK(t, err)
		c.WaitSame()
		for _, n := range c.Up() {
			client := tokenClient(c, n, made.Secret)
			if _, err := client.RunTask(ctx, "sales"); err != nil {
				t.Errorf("RunTask within the scope at %s: %v, want success", n.Name, err)
			}
			var p *api.Problem
			if _, err := client.RunTask(ctx, "hr"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
				t.Errorf("RunTask outside the scope at %s: %v, want not_found", n.Name, err)
			}
		}
		last := time.Now()
		time.Sleep(2 * time.Minute) // the first use is reported sooner than the usual five minutes
		got, err := c.Node(2).API().Token(ctx, made.ID)
		if err != nil || got.LastUse == nil {
			t.Fatalf("Token() = %+v, %v; want its last use", got, err)
		}
		if seen := *got.LastUse; seen.At.After(last) || seen.At.Before(last.Add(-5*time.Minute)) || seen.From == "" {
			t.Errorf("the last use: %+v, want %s", seen, last)
		}
	})
}
