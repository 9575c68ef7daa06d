// Package workers keeps the rows of remote workers, and ends the leases of a worker that is absent or that an operator has expired.
// The top of batch.go says why a worker that reconnects keeps its leases.
package workers
