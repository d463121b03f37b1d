// Package api is the client side of the admin API. It defines the request and response types, the error codes, and a typed Client.
//
//	command line, console, scripts, your programs --> Client --HTTP--> agent/admin
//
// Of usher's packages, it imports only fsm/peer and agent/base/ipc, so programs that use it do not link the server or the state
// machine. The types stay backward compatible: fields may be added, but a released field keeps its name and meaning.
package api
