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
}

func newPayloadReader[Payload any](trigger string, isStrict bool) payloadReader[Payload] {
	return payloadReader[Payload]{trigger: trigger, isStrict: isStrict, fields: jobstep.ComparedFields[Payload]()}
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
