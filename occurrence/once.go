package occurrence

import "github.com/countersign/countersign/once"

// OnceMessage returns the message with which a handler gives the job to [once.Do]. It is the same in
// each attempt. Its id is the job's ID, and it counts as published when the job was first due, so its
// answer can be pruned.
//
// Keep answers for longer than a job can stay unfinished after that, also in quarantine. An older job
// can get a [github.com/countersign/countersign.RetentionGapError]; its handler never commits twice.
func (c Claimed) OnceMessage(handler string) once.Message {
	due := c.RecordedAt
	if c.NotBefore.After(due) {
		due = c.NotBefore
	}
	return once.Message{Handler: handler, ID: c.ID, PublishedAt: due}
}
