// Package scheduler turns tasks into runs: the leader decides which occurrence is due and
// which node runs it, and every node runs what was assigned to it.
//
//	leader (Lead)                      the replicated state                 worker (Run)
//	  plan: due? where?  --Claim-->  claimed on node N, fence F
//	                                                    <--Start F--  N is about to launch
//	                                 started                          (committed: launch now)
//	                                                    <--Renew F--  every fsm.LeaseRenew
//	                                 renewed
//	  plan: lease over?  --Lose F->  pending | lost
//	                                                    <--Finish F-  how it ended
//	                                 succeeded | pending | failed
//	  plan: no node, too late, or
//	  the one before runs --Skip-->  missed | skipped
//
// Each arrow is a compare-and-set command, so only the state matters: a leader keeps nothing
// that the next one needs, a repeated or late command is refused, and an attempt starts at most
// once. The fence F is the revision of the claim. It is passed to the engine, which refuses a
// lower one than it has seen. So reloads of one document wait for each other: see turns.go.
//
// A worker aborts the work fsm.LeaseAbort after it sent the last renewal that was acknowledged;
// the leader waits for fsm.LeaseLost after the timestamp of that renewal. The difference is the
// time in which the worker must stop before another one may start. It covers clocks that run at
// different speeds, but not a process that is paused for longer: that is what the fence is for.
// From feature level 13, each renewal is an fsm.ExtendLease, which adds fsm.LeaseGrace to both times.
// From level 14, the start does so too. On Linux, a program's supervisor enforces the lease if the agent hangs.
// A node that every quorum includes extends them to the attempt's timeout.
//
// A run writes library files in its node's folders (Config.Files). They take effect with the command that ends the run,
// which is then PublishRun instead of Finish; otherwise they are reverted. Runs that may write the same file exclude each
// other, and a dependent run goes to a node that has its predecessor's files: see files.go. Programs that write directly
// stay together on one node: see direct.go.
//
// Runs that are not triggered by a due time, but by another task, an external call or the end of
// the previous run, are created in the state by the triggering command (see package fsm), and the
// leader finds them there. A run of a task that executes on all nodes or engines is first spread
// into one occurrence for each of these places.
//
// Due times are nominal and pure: Due is a function of the task and of a time, so every leader
// computes the same ones. plan is pure as well; leader.go and worker.go only execute.
package scheduler
