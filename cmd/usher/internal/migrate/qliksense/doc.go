// Package qliksense reads exports from the Qlik Sense repository and plans the equivalent usher configuration. It does no I/O.
//
//	/qrs/virtualproxyconfig/full --\
//	/qrs/systemrule/full ------------Add--> Export --Plan--> changes, and
//	/qrs/proxyservice/full --------/                  ^      manual steps
//	                                        State ----+
//
// Each virtual proxy becomes an application with its own host name; the default one is named DefaultName. All load-balancing rules
// are combined into one rule, because each Qlik Sense rule adds nodes, whereas each usher rule removes some. If one rule cannot be
// translated, none is imported.
//
// Tasks converts /qrs/reloadtask/full, /qrs/schemaevent/full and /qrs/compositeevent/full for package tasklist.
//
// Field names and meanings follow the vendor's repository API reference. No text that this package returns, including errors,
// contains a secret or the value of an unknown field.
package qliksense
