// Package endtoend tests the README's job between a real broker and a database that fails over.
// It is a module of its own, so that users don't get its dependencies. make test-clusters runs it.
package endtoend
