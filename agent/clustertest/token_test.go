package clustertest

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// A scoped token allows only its documents on every node, and the cluster records its last use.
func TestTokenForSomeDocuments(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.API.Listen = n.Host.IP() + ":14748" })
		ctx, root := t.Context(), c.Node(1).API()
		for _, name := range []string{"sales", "hr"} {
			if _, err := root.PutTask(ctx, name, api.TaskSpec{Document: name, Every: api.Duration(24 * time.Hour)}); err != nil {
				t.Fatal(err)
			}
		}
		made, err := root.CreateToken(ctx, api.TokenSpec{Name: "reloads", Role: "runner", Documents: []string{"sales*"}})
		if err != nil {
			t.Fatal(err)
		}
		c.WaitSame()
		for _, n := range c.Up() {
			client := tokenClient(c, n, made.Secret)
			if _, err := client.RunTask(ctx, "sales"); err != nil {
				t.Errorf("%s: run what it is for: %v", n.Name, err)
			}
			var p *api.Problem
			if _, err := client.RunTask(ctx, "hr"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
				t.Errorf("%s: run what it is not for: %v", n.Name, err)
			}
		}
		last := time.Now()
		time.Sleep(2 * time.Minute) // the first use is reported sooner than the usual five minutes
		got, err := c.Node(2).API().Token(ctx, made.ID)
		if err != nil || got.LastUse == nil {
			t.Fatalf("no last use is known: %+v, %v", got, err)
		}
		if seen := *got.LastUse; seen.At.After(last) || seen.At.Before(last.Add(-5*time.Minute)) || seen.From == "" {
			t.Errorf("the last use: %+v, want %s", seen, last)
		}
	})
}
