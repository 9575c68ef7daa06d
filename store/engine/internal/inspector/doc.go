// Package inspector has the reads for operators that go across queues, owners and handlers: see [inspect.Reader]. It also counts
// the jobs of queues, for status and health.
//
//   - It has no index of its own, so it costs the writers nothing. Only erase.go writes.
//   - No read walks over finished records without a limit, except to find all that must be erased: see keys.go and scan.go.
//   - All queues share each read.
package inspector
