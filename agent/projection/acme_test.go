package projection

import (
	"strings"
	"testing"
)

func TestInvalidACMESettingsAreRejected(t *testing.T) {
	for key, values := range map[string]map[string]bool{
		"acme.directory": {
			"https://ca.example/dir": true, "": true, "http://ca.example": false, "https://u:p@ca.example": false, "ca": false,
		},
		"acme.email": {"ops@example.com": true, "Ops <ops@example.com>": false, "ops": false},
		"acme.root":  {"root.pem": false},
		"acme.hosts": {
			"BI.example, intranet,": true, "xn--bcher-kva.example": true, "*.example": false, "10.0.0.1": false, "a.example:443": false,
			"a.localhost": false, strings.Repeat("a.", 58) + "a": false,
		},
	} {
		for value, ok := range values {
			if err := validateSetting(key, value); (err == nil) != ok {
				t.Errorf("validateSetting(%s, %q) = %v, want valid: %t", key, value, err, ok)
			}
		}
	}
}
