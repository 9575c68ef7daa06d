// Package joberase erases single jobs, flows with their descendants, the jobs of a tenant, and limit keys. Its callers decide which
// records to erase. An erased job keeps its id and its emptied receipts, so that no effect is repeated. A tenant's jobs are deleted.
package joberase
