// Package list pages through the records that a [model.Filter] chooses.
//
// The list of each kind of subjects consists of parts, which a page reads one after another. It only reads, and takes its items from
// package record.
package list
