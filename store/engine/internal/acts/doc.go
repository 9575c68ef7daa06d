// Package acts owns the audit log: what operators have done.
//
// A domain writes an act with [Record], in the transaction of the change itself. Acts are never changed or deleted.
package acts
