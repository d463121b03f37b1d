package config

import (
	"strings"
	"testing"
)

func TestConflictingOrIncompleteTLSSettingsAreRejected(t *testing.T) {
	for _, c := range []struct {
		mode, cert, key string
		door, api       bool // whether the combination is valid
	}{
		{"", "", "", true, false}, {"internal", "", "", true, true}, {"cluster", "", "", true, false}, {"acme", "", "", false, false},
		{"internal", "a.pfx", "", false, false}, {"", "A.PFX", "", true, true}, {"", "a.p12", "password.txt", true, true},
		{"", "a.pem", "", false, false}, {"", "", "a.key", false, false},
	} {
		var door, api validator
		door.doorTLS(Door{TLS: c.mode, TLSCerts: strings.Fields(c.cert), TLSKeys: strings.Fields(c.key)})
		api.api(API{Listen: ":14748", TLS: c.mode, TLSCert: c.cert, TLSKey: c.key})
		if (len(door.problems) == 0) != c.door || (len(api.problems) == 0) != c.api {
			t.Errorf("%+v: the door has the problems %v and the API %v, want valid: %t and %t",
				c, door.problems, api.problems, c.door, c.api)
		}
	}
}
