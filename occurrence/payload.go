package occurrence

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
)

func encodePayload[Payload any](p Payload) ([]byte, error) {
	text, err := json.Marshal(p)
	if err != nil {
		return nil, &countersign.MalformedError{Field: "payload", Reason: "can't be encoded as JSON: " + err.Error()}
	}
	return text, nil
}

func decodePayload[Payload any](text []byte) (p Payload, err error) {
	err = jsonvalue.Unmarshal(text, &p)
	if err != nil {
		return p, fmt.Errorf("the payload does not fit %T: %w", p, err)
	}
	return p, nil
}

// A payloadReader decodes the payloads of a trigger for its handler, and notices fields that seem renamed.
type payloadReader[Payload any] struct {
	trigger  string
	isStrict bool // see [JobOptions].StrictPayload
	fields   jobstep.Fields
	keyOf    func(Payload) string // of [Job.WithLimitKey], or nil
}

func newPayloadReader[Payload any](trigger string, isStrict bool) payloadReader[Payload] {
	return payloadReader[Payload]{trigger: trigger, isStrict: isStrict, fields: jobstep.ComparedFields[Payload]()}
}

// payloadReader returns the reader for the job's handlers.
func (j *Job[Payload]) payloadReader() payloadReader[Payload] {
	r := newPayloadReader[Payload](j.trigger, j.options.StrictPayload)
	r.keyOf = j.keyOf
	return r
}

// read halts the attempt of job for a payload that must be held, because middleware can hide the error.
func (r payloadReader[Payload]) read(ctx context.Context, job Claimed, text []byte) (Payload, error) {
	p, err := decodePayload[Payload](text)
	if err != nil && r.isStrict {
		return p, jobstep.Of(job).Fail(&jobstep.MisfitError{Err: err})
	}
	if err != nil {
		return p, err
	}
	if t := taskOf(ctx); t != nil && r.lacksLimitKey(job, p) {
		t.noteMissingLimitKey(r.trigger)
	}
	err = r.checkFields(text)
	if err == nil {
		return p, nil
	}
	if r.isStrict {
		return p, jobstep.Of(job).Fail(&jobstep.MisfitError{Err: err})
	}
	if t := taskOf(ctx); t != nil {
		t.warnOfRename(r.trigger, err)
	}
	return p, nil
}

// lacksLimitKey reports whether a job counts under its queue's key, although its kind would give it another one.
func (r payloadReader[Payload]) lacksLimitKey(job Claimed, p Payload) bool {
	if job.LimitKey != "" {
		return false
	}
	key, err := jobstep.LimitKey("", r.keyOf, p)
	return err != nil || key != "" && key != job.Scope.Namespace
}

// checkFields returns an error if a field of the payload seems renamed.
func (r payloadReader[Payload]) checkFields(text []byte) error {
	rename, isRenamed := r.fields.FindRenamed(text)
	if !isRenamed {
		return nil
	}
	var p Payload
	return fmt.Errorf("the payload does not fit %T: it has the field %.80q, which the type lacks, and lacks %.80q", p, rename.Stored, rename.Wanted)
}

// warnOfRename logs once for each trigger in a run, because a deployment can meet millions of such payloads.
func (t *task) warnOfRename(trigger string, err error) {
	if _, isLogged := t.renames.LoadOrStore(trigger, true); !isLogged {
		t.log().Warn("worker: a field of a payload seems renamed, and the handler gets a zero value: JobOptions.StrictPayload holds such jobs", "error", err.Error())
	}
}
