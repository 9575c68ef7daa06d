// Package history reads the histories of jobs and flows for operators.
//
// The receipts of a long flow grow with its retention, because the ids of its signals and the steps of its children stay. So the
// package reads only parts of a history.
package history
