// Package registration has what the registrations of event types and of triggers share in the
// engine: getting the compiled schemas of a request, and warning about what they don't check.
package registration

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/countersign/countersign/internal/jsonschema"
)

// A Checker is the Check method of a request, and also returns the request's schemas in their
// order. The engine needs them, and compiling them again would double the cost of a registration.
type Checker func(request any) ([]*jsonschema.Source, error)

// Packages eventlog and trigger set these in their init functions, so that they export nothing for it.
var (
	CheckEventTypes Checker // takes an eventlog.RegisterEventTypes
	CheckTriggers   Checker // takes a trigger.RegisterTriggers
)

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
