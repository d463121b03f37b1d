// Package grant decides which documents and paths of an application a user may open, based on the grants that operators have
// defined.
//
// Any matching grant allows access, and there are no deny rules. A request needs:
//
//   - for each document that it names, a grant for that document;
//   - if any grant covers its path, also a grant for that path;
//   - if neither applies, any grant for documents, or a grant for paths whose reach is not "path" and that names the user
//     other than as "anyone".
//
// The package does no I/O. Callers must extract documents and paths from requests in the same way as the engines do.
//
// Widened compares two states to find changes that admit more users, and Summary words who gains or loses access through grants.
// Lockouts, NeverMatches and Overreaches find mistakes in one state.
//
// Operators parses sign_in.roles, which gives groups and users a role in the cluster. It is in this package because it normalizes
// group names in the same way as grants.
package grant
