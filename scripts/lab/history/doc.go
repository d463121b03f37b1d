// Package history records every operation that the laboratory's clients attempt, and checks that record afterwards.
//
//	clients --Add--> Recorder --> history.jsonl --Read--> Check <-- Input: the nodes' final
//	                                                        |       states, occurrences,
//	                                                        v       counters, leaders, losses
//	                                                      Report
//
// Each check is a pure function of its input. A check that found nothing to examine fails, unless Input.Without names it.
package history
