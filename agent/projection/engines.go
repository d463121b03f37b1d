package projection

import (
	"errors"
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
		if engine.NamesLibrary(text) {
			return validateLibraryEngine(a, text)
		}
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

// validateLibraryEngine checks an application with the engine URL of a library. Package safeguard checks the library itself.
func validateLibraryEngine(a *fsm.Application, text string) error {
	_, err := engine.ParseURL(text)
	switch {
	case err != nil:
		return fmt.Errorf("engine URL: %w", err)
	case len(a.EngineURLs) > 1:
		return fmt.Errorf("%s must be the only engine URL, because each user reaches just one: add another application with --prefix", text)
	case a.Seats:
		return errors.New("the files of a library take no license seats: turn seats off")
	case a.HasSetting(string(fsm.DoorEnginePrefix)):
		return fmt.Errorf("a library has no %s: name a folder instead, as in library:NAME/FOLDER", fsm.DoorEnginePrefix)
	case len(fsm.PrefixesOf(a.Hosts)) > 1:
		return errors.New("all hosts of a library's files need the same prefix: add an application for each")
	}
	return nil
}

// checkEnginePrefixSetting checks the syntax of door.engine_prefix. It ignores other keys.
func checkEnginePrefixSetting(key, canon string) error {
	path, isFromRoot := strings.CutPrefix(canon, "/")
	isValid := isFromRoot && (path == "" || fsm.ValidPrefix(strings.TrimSuffix(path, "/")+"/"))
	if key == string(fsm.DoorEnginePrefix) && canon != "" && !isValid {
		return fmt.Errorf("%.64q: write a path such as /reports/, with letters, digits and -._~ between the slashes", canon)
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
