// Package agent is the composition root of an usher node. It builds the components, owns their goroutines, and closes them in
// reverse order.
//
//	 users            operators            other agents
//	   |                  |                      |
//	 door               admin             cluster port
//	   |   \              |            /   |    |    \
//	   |    directory <- state <- consensus |  join   gossip
//	engines      \        |                        membership
//	              scheduler (worker everywhere, leader on the central node)
//
// No component refers back to the agent. Each declares its dependencies, and this package supplies them. That includes the wall
// clock (Options.Now) and all sockets (Options.Network).
package agent
