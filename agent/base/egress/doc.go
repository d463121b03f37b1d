// Package egress prevents connections to configured addresses from reaching services that trust any request from this machine.
//
// Cloud metadata services, usually at a link-local address, give a machine's credentials to any local caller. An engine URL, a key
// URL, or a name in a third party's DNS must not be able to make an agent query them (server-side request forgery). Loopback and
// private networks stay allowed, because engines run there.
//
//	host:port --> resolve once --> Forbidden? --> dial that address, not the name
//
// The name is never passed to the dialer, because a second lookup could return a different address (DNS rebinding).
//
// Outgoing HTTP requests use [Guard.Transport], which also applies the cluster's proxy settings.
package egress
