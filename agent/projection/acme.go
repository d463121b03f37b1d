package projection

import (
	"errors"
	"fmt"
	"net/mail"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/fsm"
)

// checkACMESetting validates the syntax of the ACME settings. It ignores other keys.
func checkACMESetting(key, value string) error {
	if value == "" {
		return nil
	}
	switch key {
	case string(fsm.ACMEDirectory):
		if u, err := url.Parse(value); err != nil || u.Scheme != "https" || u.Hostname() == "" || u.User != nil {
			return errors.New("use an https URL without a user, such as https://ca.example.com/acme/directory")
		}
	case string(fsm.ACMEEmail):
		if a, err := mail.ParseAddress(value); err != nil || a.Address != value {
			return errors.New("use one plain address, such as ops@example.com")
		}
	case string(fsm.ACMERoot):
		if _, err := keypair.ParseRoots([]byte(value)); err != nil {
			return fmt.Errorf("%w; to read a file, use --file", err)
		}
	case string(fsm.ACMEHosts):
		for host := range strings.SplitSeq(strings.ToLower(value), ",") {
			if !certs.Orderable(host) {
				return fmt.Errorf("%.64q: use ASCII host names without a port; wildcards and IP addresses are not supported", host)
			}
		}
	}
	return nil
}
