// Package storereader gives the library's own packages, such as ops and observe, the reader for operators. You don't
// need it, even for a backend of your own: the CLI and the console call [New] for any store that is built on package
// engine. The guide is docs/core/backends.md.
//
// It is separate from package engine so that a program without those tools does not compile the reader.
package storereader

import (
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/inspector"
)

// New returns a reader of the store or the transaction that has this port. The reader remembers the queues, so use it
// for one page or report, and in one goroutine.
func New(p inspect.Port) inspect.Reader { return inspector.New(p.ReaderSource()) }
