package inspect

import (
	"fmt"
	"strings"
	"time"
)

// Problem says in a clause what the snapshot does to the store. The log, status and the console all use these words.
func (s OldSnapshot) Problem() string {
	if s.Holder == ReaderHolder {
		return "an old reader keeps SQLite from resetting its write-ahead log, so the log grows and reads get slower"
	}
	return "an old snapshot blocks vacuum, so tables grow and claims get slower"
}

// Culprit says who holds the snapshot, with all that is known. It can have any characters that a client has chosen.
func (s OldSnapshot) Culprit() string {
	var facts []string
	add := func(format, value string) {
		if value != "" {
			facts = append(facts, fmt.Sprintf(format, value))
		}
	}
	switch s.Holder {
	case ReaderHolder:
		return fmt.Sprintf("a connection that SQLite can't name; %d MB of the log wait for it", s.LogBytes/1e6)
	case SlotHolder:
		add("the replication slot %q", s.Name)
	case PreparedHolder:
		add("the prepared transaction %q", s.Name)
	default:
		add("the %s with pid "+fmt.Sprint(s.PID), s.Holder)
	}
	if len(facts) == 0 { // the name is empty or hidden
		add("a %s", strings.ReplaceAll(s.Holder, "_", " "))
	}
	add("role %q", s.Role)
	add("application %q", s.Application)
	add("client %s", s.Client)
	add("%s", s.State)
	if !s.Since.IsZero() {
		add("since %s UTC", s.Since.UTC().Format(time.DateTime))
	}
	return fmt.Sprintf("%s, %d transactions behind", strings.Join(facts, ", "), s.Transactions)
}

// Remedy says in whole sentences what to do.
func (s OldSnapshot) Remedy() string {
	switch s.Holder {
	case ReaderHolder:
		return "Look for a backup, an open sqlite3 shell, or a transaction or rows that a program has not closed. " +
			"After its end, the next writes reset the log."
	case SlotHolder:
		return "Start the standby that uses the slot, or end its long query. If it is gone for good, run SELECT pg_drop_replication_slot(NAME)."
	case PreparedHolder:
		return "Let its transaction manager finish it. If that is gone, run COMMIT PREPARED or ROLLBACK PREPARED with its name."
	case StandbyHolder:
		return "End the long query on that standby, or turn hot_standby_feedback off there."
	}
	remedy := fmt.Sprintf("If it is a backup, let it finish. Otherwise end its transaction, or run SELECT pg_terminate_backend(%d).", s.PID)
	if s.Since.IsZero() {
		remedy += " To see its client, state and age here, grant pg_read_all_stats to the role that asks."
	}
	return remedy
}
