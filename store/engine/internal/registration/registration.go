// Package registration has what the registrations of event types and of triggers share in the
// engine: compiling the schemas of a request, and warning about what they don't check.
package registration

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonschema"
)

// Compile compiles the schemas of a request that has passed its Check. That has compiled them too, but can't return them without
// exporting our types. Registrations are rare, so they pay twice.
func Compile(schemas [][]byte) ([]*jsonschema.Source, error) {
	size := 0
	for _, schema := range schemas {
		size += len(schema)
	}
	compiler := jsonschema.NewCompiler(size)
	sources := make([]*jsonschema.Source, len(schemas))
	for i, schema := range schemas {
		source, err := compiler.Compile(schema)
		if err != nil {
			return nil, &countersign.MalformedError{Field: "schema", Reason: "has changed since it was checked: " + err.Error()}
		}
		sources[i] = source
	}
	return sources, nil
}

// Warn logs one line to [slog.Default] if a schema has keywords or formats that are not checked.
// names are the keys and values that identify the schema.
func Warn(ctx context.Context, source *jsonschema.Source, names ...any) {
	listed, unlisted := source.Unchecked()
	var texts []string
	for _, u := range listed {
		texts = append(texts, u.String())
	}
	if unlisted > 0 {
		texts = append(texts, fmt.Sprintf("%d more: register fewer schemas at once to see them", unlisted))
	}
	if len(texts) > 0 {
		slog.WarnContext(ctx, "countersign: parts of a schema are not checked", append(names, "unchecked", strings.Join(texts, "; "))...)
	}
}
