package durable

import (
	"context"
	"encoding/json"
	"reflect"
	"sync"

	"github.com/countersign/countersign/internal/jsonfields"
)

// unmarshalCode is the code of Decode in the default codec, also where a machine lists that codec itself.
var unmarshalCode = codeOf(json.Unmarshal)

// comparedFields has the [jsonfields.Fields] of each type that a stored event was compared with.
var comparedFields sync.Map

// unmarshalEvent is [json.Unmarshal] for a stored event. It logs a field that seems renamed, because package json
// leaves the new one zero. That is no error, since one field can really have been removed and another added.
func unmarshalEvent(data []byte, into any) error {
	if err := json.Unmarshal(data, into); err != nil {
		return err
	}
	t := reflect.TypeOf(into).Elem()
	fields := comparedFieldsOf(t)
	if fields.HasAllNames(data) {
		return nil
	}
	if rename, isRenamed := fields.FindRenamed(data); isRenamed {
		const text = "durable: a field of an event seems renamed, so stored events lack its value: " +
			"give the field its old name in a json tag"
		detail := "the event has the type " + t.String()
		warnOnce(context.Background(), text, detail, "stored", rename.Stored, "wanted", rename.Wanted)
	}
	return nil
}

func comparedFieldsOf(t reflect.Type) jsonfields.Fields {
	fields, isKnown := comparedFields.Load(t)
	if !isKnown {
		fields, _ = comparedFields.LoadOrStore(t, jsonfields.Compared(t))
	}
	return fields.(jsonfields.Fields)
}
