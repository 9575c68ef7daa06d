package storage

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/inspect"
)

// A DurationFormat writes a duration as the command or the console does elsewhere.
type DurationFormat func(time.Duration) string

const unknownText = "unknown"

// NoPassNote explains [NoPass].
const NoPassNote = "No complete pass of pruning is recorded: set Keep in app.Options, call retention.Run, or run the command prune."

// Label returns the kind's name in a text.
func (k Kind) Label() string {
	if k.Name == string(inspect.JobIDRecords) {
		return "ids of jobs"
	}
	return strings.ReplaceAll(k.Name, "_", " ")
}

// RowsText returns the number of rows. An estimate has a tilde, and no more digits than it deserves.
func (k Kind) RowsText(formatNumber func(int) string) string {
	if k.Rows < 0 {
		return unknownText
	}
	if !k.RowsEstimated {
		return formatNumber(int(k.Rows))
	}
	unit := int64(1)
	for k.Rows/unit >= 1000 {
		unit *= 10
	}
	return "~" + formatNumber(int((k.Rows+unit/2)/unit*unit))
}

// BytesText returns the size in decimal units. An estimate has a tilde.
func (k Kind) BytesText() string {
	if k.Bytes < 0 {
		return unknownText
	}
	units := []string{"B", "kB", "MB", "GB", "TB"}
	value := float64(k.Bytes)
	for value >= 999.5 && len(units) > 1 {
		value /= 1000
		units = units[1:]
	}
	text := fmt.Sprintf("%.0f %s", value, units[0])
	if value < 9.95 && units[0] != "B" {
		text = fmt.Sprintf("%.1f %s", value, units[0])
	}
	if k.BytesEstimated {
		return "~" + text
	}
	return text
}

// RetentionText says how long the records are kept. It rounds no period.
func (k Kind) RetentionText() string {
	const day = 24 * time.Hour
	switch k.Retention {
	case ForEver:
		return "kept for ever"
	case NoPass:
		return "no pass recorded"
	case OnDemand:
		return "pruned on demand"
	case ByContract:
		return "kept as their consumers say"
	case UnknownRetention:
		return unknownText
	}
	switch {
	case k.Keep == time.Nanosecond:
		return "deleted at once"
	case k.Keep%day == 0:
		return fmt.Sprintf("kept for %dd", k.Keep/day)
	case k.Keep%time.Hour == 0:
		return fmt.Sprintf("kept for %dh", k.Keep/time.Hour)
	case k.Keep%time.Minute == 0:
		return fmt.Sprintf("kept for %dm", k.Keep/time.Minute)
	}
	return "kept for " + k.Keep.String()
}

// PruningText says how far pruning is. It is empty for records that nobody prunes.
func (k Kind) PruningText(now time.Time, format DurationFormat) string {
	if k.Retention != ByPeriod && k.Retention != ByContract && k.Retention != OnDemand {
		return ""
	}
	last := "no complete pass yet"
	if !k.PrunedAt.IsZero() {
		last = "last pass " + format(max(now.Sub(k.PrunedAt), 0)) + " ago"
	}
	switch {
	case k.Retention == OnDemand && k.Keep >= time.Second:
		return last + ", for records older than " + format(k.Keep)
	case k.Retention == OnDemand:
		return last
	case k.Problem == Stopped:
		return "stopped, " + format(k.Behind) + " behind; " + last
	case k.Behind >= time.Second:
		return format(k.Behind) + " behind; " + last
	}
	return "on time; " + last
}

// HasNoPass reports whether the report needs [NoPassNote].
func (r Report) HasNoPass() bool {
	return slices.ContainsFunc(r.Used(), func(k Kind) bool { return k.Retention == NoPass })
}

// A Concern is something about the storage that needs an operator.
type Concern struct {
	Key     string // stays the same while the concern lasts
	Problem string // a clause
	Detail  string // a sentence, which can have any characters that a client of the database has chosen
	Remedy  string // sentences
}

// Concerns returns what needs an operator.
func (r Report) Concerns(format DurationFormat) []Concern {
	var all []Concern
	if s := r.OldSnapshot; s != nil {
		all = append(all, Concern{Key: "snapshot", Problem: s.Problem(), Detail: "It is held by " + s.Culprit() + ".", Remedy: s.Remedy()})
	}
	if kinds, behind := r.withProblem(Stopped); kinds != "" {
		all = append(all, Concern{
			Key:     Stopped,
			Problem: "pruning has stopped, and is " + format(behind) + " behind",
			Detail:  "No process runs the retention of " + kinds + " any more.",
			Remedy: "Start a process that runs retention, or look in its log for errors. " +
				"If you have turned it off on purpose, set Keep in app.Options to app.Forever, or call retention.Run once with the zero Policy.",
		})
	}
	if kinds, behind := r.withProblem(FarBehind); kinds != "" {
		all = append(all, Concern{
			Key:     FarBehind,
			Problem: "pruning is " + format(behind) + " behind",
			Detail:  "This affects " + kinds + ", which are kept longer than their retention says.",
			Remedy: "Check that a process runs retention, and look in its log for errors. " +
				"If it is working, it has much to delete: give it time, or give the database more room for writes.",
		})
	}
	return all
}

// withProblem names the kinds that have a problem, and says how far the last of them is behind.
func (r Report) withProblem(problem string) (kinds string, behind time.Duration) {
	var labels []string
	for _, k := range r.Kinds {
		if k.Problem == problem {
			labels = append(labels, k.Label())
			behind = max(behind, k.Behind)
		}
	}
	if last := len(labels) - 1; last > 0 {
		return strings.Join(labels[:last], ", ") + " and " + labels[last], behind
	}
	return strings.Join(labels, ""), behind
}
