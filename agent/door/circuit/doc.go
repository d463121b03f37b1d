// Package circuit implements a circuit breaker that keeps requests away from an unresponsive engine.
//
//	          consecutive failures of several clients and paths
//	Closed ----------------------------------------------> Open <----+
//	  ^                                                     |        |
//	  |                                       a pause, with |        | the probe failed:
//	  |                                              jitter |        | twice the pause
//	  |    any permitted request got a response             v        |
//	  +------------------------------------------------- HalfOpen ---+
//
// Unlike the health checks in package engine, the breaker observes real requests. A request fails if the connection or the response
// headers time out (Late), or if the connection closes before the headers (Lost). A response with any status is a success. Refused
// connections are ignored, because two of them mark the engine as dead, which is handled separately. So are errors that the client
// may have caused (Unclear). Failures of a single client or path are not enough, because those requests may be at
// fault. The owner then sends a request of its own, whose outcome counts like that of another client for another path.
//
// While the circuit is open, no new session opens. Requests of existing sessions are refused only if they would each wait for a
// timeout. If the engine fails quickly, they still go through. The breaker never moves a session or retries a request.
//
// Each engine has one Circuit at its owner, through which all its requests pass. The value type machine makes the decisions.
// Circuit adds a lock, and an atomic word that lets requests skip the lock while the circuit is closed.
package circuit
