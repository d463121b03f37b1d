// Package qlik connects the agent to Qlik's products.
//
//	Sense ──► engine      :4747   health check (HTTPS), reloads (JSON-RPC over a WebSocket)
//	      ──► repository  :4242   existing tasks (HTTPS)
//	View  ──► management  :4799   EDX tasks (SOAP with NTLM)
//	Hook  ◄── Qlik Sense's proxy, which asks where to open an app
//
// The drivers keep no state. Each operation reads its credentials and opens its own connections, so credentials can be replaced
// while the agent runs. Only an explicit success counts as one: a missing field or an unknown status is an error.
package qlik
