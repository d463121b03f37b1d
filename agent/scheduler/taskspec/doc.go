// Package taskspec turns what an operator says of a task into the row that the state holds, and
// back. The admin API and the files of usher task import read tasks by it, so that both mean the
// same.
package taskspec
