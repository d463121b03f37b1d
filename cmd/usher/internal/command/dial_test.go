package command

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

func TestCommandsGoToAHealthyNodeOrElseToOneThatResponds(t *testing.T) {
	probe := func(ctx context.Context, node string) (api.Health, error) {
		switch node {
		case "hung":
			<-ctx.Done()
			return api.Health{}, ctx.Err()
		case "dead":
			return api.Health{}, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
		case "untrusted":
			return api.Health{}, new(tls.CertificateVerificationError)
		case "isolated":
			return api.Health{Status: api.HealthNoQuorum}, nil
		}
		return api.Health{Status: api.HealthOK}, nil
	}
	for _, tt := range []struct {
		nodes, want string
		after       time.Duration
	}{
		{"first second", "first", 0},
		{"dead isolated healthy", "healthy", 0},
		{"hung hung healthy", "healthy", 2 * headStart},
		{"untrusted isolated dead", "isolated", 0},
		{"hung untrusted", "untrusted", probeTime + 2*headStart},
		{"dead hung", "", probeTime + 2*headStart},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			if got := chooseNode(t.Context(), strings.Fields(tt.nodes), probe); got != tt.want || time.Since(began) != tt.after {
				t.Errorf("among %s, the choice is %q after %s, want %q after %s", tt.nodes, got, time.Since(began), tt.want, tt.after)
			}
		})
	}
}
