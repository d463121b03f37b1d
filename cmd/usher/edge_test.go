package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

func TestEdgeRejectsBadFlagsAndSecrets(t *testing.T) {
	good := strings.Repeat("canary", 6)
	for _, tt := range []struct {
		secret, flag, want string
		code               int
	}{
		{good, "--secret-file=", "openssl rand", command.ExitUsage},
		{good, "--max-connections=-1", "negative", command.ExitUsage},
		{good, "--proxy-protocol-from=192.0.2.5,10.0.0.0/8,lb.example", `"lb.example" is not valid`, command.ExitUsage},
		{good, "--inside=", "cannot be empty", command.ExitUsage},
		{good, "--inside=14749", "--inside: ", command.ExitFailed},
		{"canary", "--inside=127.0.0.1:0", "at least 32", command.ExitPermanent},
		{"\n", "--inside=127.0.0.1:0", "it is empty", command.ExitPermanent},
	} {
		file := filepath.Join(t.TempDir(), "edge.secret")
		testkit.OK(t, os.WriteFile(file, []byte(tt.secret), 0o600))
		args := []string{"edge", "--listen=127.0.0.1:0", tt.flag}
		if tt.flag != "--secret-file=" {
			args = append(args, "--secret-file", file)
		}
		code, _, stderr := newFixture(t).Do(args...)
		if code != tt.code || !strings.Contains(stderr, tt.want) || strings.Contains(stderr, "canary") {
			t.Errorf("edge %s: exit %d, %s; want exit %d and %q, without the secret", tt.flag, code, stderr, tt.code, tt.want)
		}
	}
}
