// Package qlikview reads the configuration of QlikView's web server and says what a
// cluster of usher takes over from it. It is pure: it opens no file and asks nobody.
//
//	config.xml --Parse--> Config --Pick--> Cluster --Plan--> changes, machines that are
//	                                                  ^      no nodes yet, and what is left
//	                                    State --------+      for a person, with its line
//
// The vendor does not document the file. What is known of it are the elements below
// AddCluster, and the values below Authentication; all others are tolerated and listed. No value of a user name, a password or
// an element that is not known is in anything that this package returns, errors included. The
// one exception are names of file shares, which a site that moves has to find.
package qlikview
