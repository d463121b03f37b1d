// Package taskspec converts between the task definitions that operators write and the rows stored in the cluster state. The admin
// API and usher task import both use it, so they interpret tasks identically.
package taskspec
