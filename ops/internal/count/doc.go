// Package count says how many records each state of a list has.
//
// It takes a number from the request that status makes where there is one, so that the two agree, and otherwise counts the items of
// package list. It only reads.
package count
