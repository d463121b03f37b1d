package oidc

import (
	"fmt"
	"slices"
	"strings"
)

// ScopeWarnings names each standard scope that the configuration depends on but does not request (OpenID Connect Core 5.4).
// They are not errors, because some providers send the claims anyway.
func ScopeWarnings(cfg Config) []string {
	var out []string
	need := func(scope, claim string) {
		if !slices.Contains(cfg.Scopes, scope) {
			out = append(out, fmt.Sprintf("the scope %s is not requested, so the provider may not send the claim %s that users need to sign in; "+
				"--scope replaces the whole list, so use --scope %s", scope, claim, strings.Join(append(slices.Clone(cfg.Scopes), scope), " --scope ")))
			cfg.Scopes = append(slices.Clone(cfg.Scopes), scope)
		}
	}
	if slices.Contains([]string{"preferred_username", "nickname", "name", "given_name", "family_name"}, cfg.NameClaim) {
		need("profile", cfg.NameClaim)
	}
	if cfg.needsEmail() {
		need("email", "email")
	}
	return out
}

// needsEmail reports whether users are named or admitted by their e-mail address.
func (cfg *Config) needsEmail() bool { return cfg.NameClaim == "email" || cfg.allows("domain:") }

// allows reports whether an entry of Allow has the given prefix.
func (cfg *Config) allows(prefix string) bool {
	return slices.ContainsFunc(cfg.Allow, func(s string) bool { return strings.HasPrefix(s, prefix) })
}
