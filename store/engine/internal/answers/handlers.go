package answers

import (
	"context"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// ListHandlers is the port's method of that name. It goes from one handler to the next along the primary key.
func ListHandlers(ctx context.Context, db driver.Reader, prefix string) (names []string, _ error) {
	var after schema.AnswerRow
	after.Handler = prefix
	for range maxHandlers {
		next := table.Find(handlersAfter, after)
		next.Limit = 1
		if err := db.Read(ctx, &next.Read); err != nil {
			return nil, err
		}
		if next.Found.Len() == 0 || !strings.HasPrefix(next.Row(0).Handler, prefix) {
			break
		}
		after = next.Row(0)
		names = append(names, after.Handler)
	}
	return names, nil
}
