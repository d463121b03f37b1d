package fsm

import (
	"slices"
	"strings"
)

// Role determines the permissions of an API token, or of a user listed in sign_in.roles.
type Role string

// The roles. Every role may read everything except secrets, and an admin may do everything.
const (
	RoleViewer    Role = "viewer"
	RoleRunner    Role = "runner"    // request task runs
	RoleOperator  Role = "operator"  // like runner, and drain nodes, end sessions and move the central role
	RoleScheduler Role = "scheduler" // like runner, and create and change tasks
	RoleLicense   Role = "license"   // apply licenses, assign and release seats
	RoleAuthor    Role = "author"    // read and publish files of libraries
	RoleAdmin     Role = "admin"
)

// Roles returns all roles, least privileged first.
func Roles() []Role { return rolesAt(FeatureLevel) }

// rolesAt returns the roles that exist at a feature level.
func rolesAt(level uint32) []Role {
	out := []Role{RoleViewer, RoleRunner, RoleOperator, RoleScheduler, RoleLicense}
	if level >= levelLibraries {
		out = append(out, RoleAuthor)
	}
	return append(out, RoleAdmin)
}

// Valid reports whether there is such a role.
func (r Role) Valid() bool { return r.Includes(RoleViewer) }

// Includes reports whether r has all permissions of the role needs.
func (r Role) Includes(needs Role) bool {
	switch r {
	case RoleAdmin:
		return needs != ""
	case RoleOperator, RoleScheduler:
		return needs == r || needs == RoleRunner || needs == RoleViewer
	case RoleRunner, RoleLicense, RoleAuthor, RoleViewer:
		return needs == r || needs == RoleViewer
	}
	return false
}

func (t *tx) checkRole(r Role) *Error {
	level := uint32(0)
	if c := t.cluster(); c != nil {
		level = c.FeatureLevel
	}
	roles := rolesAt(level)
	if slices.Contains(roles, r) {
		return nil
	}
	names := make([]string, 0, len(roles))
	for _, known := range roles {
		names = append(names, string(known))
	}
	return refuse(CodeInvalid, "role %q: use one of %s", clip(string(r), 32), strings.Join(names, ", "))
}
