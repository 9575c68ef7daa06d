package rules

import (
	"time"

	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/trigger"
)

// DecideRegistration returns the revisions to write, and the newest revision of each trigger in
// the request. newest has those that are registered. A revision that is there already is written
// again if only its name has changed.
func DecideRegistration(newest map[string]trigger.Definition, req trigger.RegisterTriggers, now time.Time) (put []trigger.Definition, revisions []uint32) {
	for _, t := range req.Triggers {
		t.Schema = jsonschema.WithoutMark(t.Schema)
		d, ok := newest[t.ID]
		switch {
		case ok && req.KeepExisting:
		case !ok || !jsonschema.Equal(d.Schema, t.Schema):
			d = trigger.Definition{Trigger: t, Revision: d.Revision + 1, RegisteredAt: now}
			put = append(put, d)
		case d.Name != t.Name:
			d.Name = t.Name
			put = append(put, d)
		}
		revisions = append(revisions, d.Revision)
	}
	return put, revisions
}
