// Package qliksense reads what administrators save from the repository of Qlik Sense, and says what a cluster of usher takes over
// from it. It is pure: it opens no file and asks nobody.
//
//	/qrs/virtualproxyconfig/full --\
//	/qrs/systemrule/full ------------Add--> Export --Plan--> changes, and what is left
//	/qrs/proxyservice/full --------/                  ^      for a person
//	                                        State ----+
//
// A virtual proxy becomes an application at a host of its own, because usher tells applications apart by host and not by path; the
// default one becomes settings of the cluster. All load-balancing rules together become one rule: in Qlik Sense each of them adds
// nodes, and in usher each takes some away. So one that cannot be translated leaves all of them to a person.
//
// Names and meanings of the fields are those of the vendor's reference of the repository API. No secret and no value of a field that
// is not known is in any text that this package returns, errors included.
package qliksense
