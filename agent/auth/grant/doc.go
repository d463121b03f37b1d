// Package grant decides who may open what of an application, as operators granted it.
//
// Any grant that fits admits, and there is no deny. A request needs
//
//	for each document that it names    a grant of that document
//	for a path that any grant names    a grant of that path, too
//	where it is neither                any grant of the application, but one of a path to anyone
//
// It is pure: it reads what it is given and asks nobody. Whoever asks has to read documents and paths from requests as
// engines do.
//
// Widened compares two states, to find changes that admit more users. Lockouts and NeverMatches find mistakes in one state.
//
// Operators reads sign_in.roles, which gives groups and users a role in the cluster, too: groups are spelled alike in both.
package grant
