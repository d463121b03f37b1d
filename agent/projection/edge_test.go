package projection

import (
	"fmt"
	"strings"
	"testing"
)

func TestInvalidEdgeSettingsAreRejected(t *testing.T) {
	var many []string
	for i := range 17 {
		many = append(many, fmt.Sprint("edge:", i+1))
	}
	for key, values := range map[string]map[string]bool{
		"edge.secret": {strings.Repeat("x", 32): true, strings.Repeat("x", 31) + "\n": false},
		"edge.addresses": {
			"": true, "192.0.2.10:14749, [2001:db8::1]:1,edge.example:65535": true, strings.Join(many[1:], ","): true,
			"192.0.2.10": false, ":14749": false, "a:0": false, "a:65536": false, "https://a:1": false, "a:1 b:1": false, "a:1,a:1": false,
			strings.Join(many, ","): false,
		},
	} {
		for value, valid := range values {
			if err := validateSetting(key, value); (err == nil) != valid || strings.Contains(fmt.Sprint(err), "xxx") {
				t.Errorf("validateSetting(%s, %q) = %v, want valid: %t, and no secret in the error", key, value, err, valid)
			}
		}
	}
}
