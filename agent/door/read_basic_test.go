package door

import (
	"encoding/base64"
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
)

func basic(credentials string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(credentials))
}

func TestOnlyATokenOfTheClusterIsTakenFromBasicCredentials(t *testing.T) {
	for header, want := range map[string]string{
		basic("ada:ushd_a"): "ushd_a", basic(":ushd_ab"): "ushd_ab", basic("corp:ada:ushd_abc"): "ushd_abc",
		"bASIC  eDp1c2hkX2E": "ushd_a", basic("ada:ushd_abcdefgh") + "!": "ushd_abcdef", "Bearer ushd_a": "ushd_a",
		basic("ada:secret"): "", basic("ada:xushd_a"): "", basic("ada:eyJhbGci"): "", "Basic": "", "Basic !": "",
		basic("ushd_a:"): "ushd_a", basic("ushd_a:ushd_b"): "ushd_b", basic("x:usht_a"): "usht_a", basic("ushl_a:x"): "ushl_a",
		"Digest " + basic("ada:ushd_a")[6:]: "",
	} {
		r, value := &request{scratch: make([]byte, 0, 512)}, []byte(header)
		if got := r.tokenIn(value); string(got) != want {
			t.Errorf("the token in %q is %q, want %q", header, got, want)
		}

		allocations := testing.AllocsPerRun(10, func() { r.scratch = r.scratch[:0]; r.tokenIn(value) })
		if allocations > 0 && !testtier.Race && header[len(header)-1] != '!' {
			t.Errorf("reading %q allocates", header)
		}
	}
}
