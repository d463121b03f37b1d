// Package seats allocates seats of the license to the sessions on this node.
//
//	                          ┌ it has a seat in this node's view: admitted, reported later
//	session opens ──► Admit ──┼ no seat can be free in the view: refused without a write
//	                          ├ one command through Raft: the state decides
//	                          └ no majority: users with named seats, and seats that the node has leased
//	session ends  ──► SessionEnded ──► reported in batches
//	every 5 s     ──► Run ────► sessions without a seat here, seats without a session, expired passes
//	central node  ──► Reclaim ► seats of nodes that are lost
//
// Only the state grants seats (package fsm); nothing here counts them. An open session is never
// closed for lack of a seat: if the license came later, or the seat was given away while this node was
// cut off, the session continues and gets a seat when one is free.
package seats
