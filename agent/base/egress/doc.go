// Package egress keeps connections to addresses that people configure away from places where
// a machine is trusted for being there.
//
// A cloud gives a machine's credentials to whoever asks from it, at a link-local address. An
// engine's URL, an address of keys, or a name that somebody else's DNS resolves, must not make
// an agent ask there for a stranger (server-side request forgery). Loopback and private
// networks stay open, because engines live there.
//
//	host:port --> look up once --> Forbidden? --> dial that address, not the name
//
// The name is never given to the dialler: a second look-up might answer differently (DNS
// rebinding).
//
// Outgoing HTTP requests use [Guard.Transport], which also applies the cluster's proxy settings.
package egress
