package doorcerts

import (
	"fmt"
	"testing"

	"github.com/mholt/acmez/v3/acme"
)

func TestFailureNamesSubproblemsAndWhereToAct(t *testing.T) {
	for want, p := range map[string]acme.Problem{
		"no (caa)": {Type: acme.ProblemTypeCAA, Detail: "no", Instance: "https://ca/log/7"},
		"new terms (userActionRequired): visit https://ca/agree": {
			Type: acme.ProblemTypeUserActionRequired, Detail: "new terms", Instance: "https://ca/agree",
		},
		"several (compound), no record (dns), no (caa)": {Type: acme.ProblemTypeCompound, Detail: "several", Subproblems: []acme.Subproblem{
			{Problem: acme.Problem{Type: acme.ProblemTypeDNS, Detail: "no record"}},
			{Problem: acme.Problem{Type: acme.ProblemTypeCAA, Detail: "no"}},
		}},
	} {
		if got := explain(fmt.Errorf("order: %w", p)); got != want {
			t.Errorf("explain(%v) = %q, want %q", p, got, want)
		}
	}
}
