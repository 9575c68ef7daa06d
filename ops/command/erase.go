package command

import "github.com/countersign/countersign/ops"

// eraseOptions are the flags that only erase has.
type eraseOptions struct{}

var eraseCommand = command{
	name: "erase", args: "SUBJECT...", about: "Delete the data of records: answers, dead letters and errors. Owners, jobs and schedules end for good.", example: `-reason "request 17 of the customer" -dry-run owner/customer-9`,
	access: Write, own: (*call).isRecord, min: 1, most: anyNumber, run: act(ops.Erase), flags: acting,
}
