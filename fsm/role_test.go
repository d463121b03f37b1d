package fsm

import "testing"

// TestRoles checks Role.Includes against an explicit table.
func TestRoles(t *testing.T) {
	may := map[Role][]Role{
		RoleViewer:    {RoleViewer},
		RoleRunner:    {RoleViewer, RoleRunner},
		RoleOperator:  {RoleViewer, RoleRunner, RoleOperator},
		RoleScheduler: {RoleViewer, RoleRunner, RoleScheduler},
		RoleLicense:   {RoleViewer, RoleLicense},
		RoleAdmin:     Roles(),
		"":            {},
		"root":        {},
	}
	for role, needs := range may {
		for _, need := range append(Roles(), "") {
			want := false
			for _, n := range needs {
				want = want || n == need
			}
			if got := role.Includes(need); got != want {
				t.Errorf("may %q do what needs %q: %v", role, need, got)
			}
		}
	}
}
