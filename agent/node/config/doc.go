// Package config has the configuration of an agent: one value from flags, environment, a file
// and defaults.
//
//	flags  >  USHER_* variables  >  YAML file  >  defaults
//	   \________________\_____________/_____________/
//	                     Merge -> Config + Origins -> Validate
//
// Each source becomes a Layer of texts; Merge combines them and parses the values; Validate
// reports all problems at once. Nothing here reads the environment, parses flags or opens a
// socket: the command does, and passes in the results. What must be the same in the whole cluster
// is in the replicated settings instead.
package config
