package projection

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
)

// ValidateEngineURLs checks what can be known about an application's engine URLs without asking the nodes.
func ValidateEngineURLs(v fsm.View, a *fsm.Application) error {
	guard, seen := egress.New(nil), map[string]bool{}
	guard.Allow(fsm.EgressAllowNetworks.In(v))
	for _, text := range a.EngineURLs {
		if scheme, _, ok := strings.Cut(text, "://"); !ok || strings.Contains(scheme, "=") {
			return fmt.Errorf("%.64q is not an engine URL: write it like http://127.0.0.1:3000, without a name", text)
		}
		u, err := engine.ParseURL(text)
		if err != nil { // The text is not quoted, because it may contain a password.
			return fmt.Errorf("engine URL: %w", err)
		}
		shared := slices.Contains(a.SharedURLs, text)
		addr, _ := netip.ParseAddr(u.Hostname()) // The host may be a name.
		switch err := guard.Check(u.Hostname()); {
		case err != nil:
			return fmt.Errorf("engine URL %q: %w", text, err)
		case seen[u.Host]:
			return fmt.Errorf("engine URL %q: its address is listed twice", text)
		case shared && addr.IsUnspecified():
			return fmt.Errorf("engine URL %q names no machine: use 127.0.0.1 for an engine on each node, or the server's address", text)
		}
		seen[u.Host] = true
	}
	return nil
}

// checkCertificateSetting checks the settings by which the certificates of engines are verified.
func checkCertificateSetting(key, canon string) (err error) {
	switch {
	case canon == "":
	case key == string(fsm.EngineCertificateAuthorities):
		_, err = engine.ParseAuthorities(strings.Split(canon, ","))
	case key == string(fsm.EngineCertificateNames):
		_, err = engine.ParseTLSNames(strings.Split(canon, ","), nil)
	}
	return err
}
