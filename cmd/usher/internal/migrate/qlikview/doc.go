// Package qlikview reads the configuration of the QlikView web server and plans the equivalent usher configuration. It does no I/O.
//
//	config.xml --Parse--> Config --Pick--> Cluster --Plan--> changes, machines that have
//	                                                  ^      not joined yet, and manual
//	                                    State --------+      steps, with line numbers
//
// The vendor does not document the file. This package understands the elements under AddCluster and the values under
// Authentication, and lists all others without failing. Nothing that it returns, including errors, contains a user name, a password
// or the value of an unknown element. The only exception is the paths of file shares, which a migrating site needs to find.
package qlikview
