package sqlitename

import (
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// shorthands are the parameters of mattn's driver that stand for a pragma.
var shorthands = map[string]string{
	"_auto_vacuum":              "auto_vacuum",
	"_vacuum":                   "auto_vacuum",
	"_busy_timeout":             "busy_timeout",
	"_timeout":                  "busy_timeout",
	"_cache_size":               "cache_size",
	"_case_sensitive_like":      "case_sensitive_like",
	"_cslike":                   "case_sensitive_like",
	"_defer_foreign_keys":       "defer_foreign_keys",
	"_defer_fk":                 "defer_foreign_keys",
	"_foreign_keys":             "foreign_keys",
	"_fk":                       "foreign_keys",
	"_ignore_check_constraints": "ignore_check_constraints",
	"_journal_mode":             "journal_mode",
	"_journal":                  "journal_mode",
	"_locking_mode":             "locking_mode",
	"_locking":                  "locking_mode",
	"_query_only":               "query_only",
	"_recursive_triggers":       "recursive_triggers",
	"_rt":                       "recursive_triggers",
	"_secure_delete":            "secure_delete",
	"_synchronous":              "synchronous",
	"_sync":                     "synchronous",
	"_writable_schema":          "writable_schema",
}

// pragmaText matches name(value), name=value and name, also with the schema main in front.
var pragmaText = regexp.MustCompile(`^\s*(?i:main\.)?(\w+)\s*(?:\(([^;]*)\)|=([^;]*))?\s*$`)

func (n *Name) setAll(parameters url.Values) error {
	if slices.Contains(parameters["mode"], "memory") || slices.Contains(parameters["vfs"], "memdb") {
		return errInMemory
	}
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		for _, value := range parameters[key] {
			if err := n.set(key, value); err != nil {
				return err
			}
		}
	}
	return nil
}

func (n *Name) set(key, value string) error {
	if pragma, isShorthand := shorthands[key]; isShorthand {
		return n.setPragma(pragma + "=" + value)
	}
	switch key {
	case "_pragma":
		return n.setPragma(value)
	case "mode":
		return n.setMode(value)
	case "_txlock":
		return n.setChoice(key, strings.ToLower(value), "deferred", "immediate", "exclusive")
	case "_time_format":
		return n.setChoice(key, value, "sqlite", "datetime", "string_no_monotonic")
	case "_time_integer_format":
		return n.setChoice(key, value, "unix", "unix_milli", "unix_micro", "unix_nano")
	case "_inttotime", "_texttotime", "_dqs", "_defensive", "_error_rc":
		return n.setChoice(key, strings.ToLower(value), "0", "1", "f", "t", "false", "true")
	case "_timezone", "_loc":
		return n.setTimeZone(value)
	case "cache", "_mutex", "_stmt_cache_size": // they are about speed, and a shared cache would lock tables
	case "parseTime": // MySQL's, often copied along
	case "immutable", "nolock":
		if !isOff(value) {
			return malformed("has the parameter %s, and a store needs SQLite's locks", key)
		}
	default:
		return malformed("has the parameter %.40q, which Open does not know: remove it, or pass your *sql.DB to New", key)
	}
	return nil
}

// setChoice checks a parameter of the driver, which would report a wrong one as a failure to connect.
func (n *Name) setChoice(key, value string, choices ...string) error {
	if !slices.Contains(choices, value) {
		return malformed("has a %s that is none of %s", key, strings.Join(choices, ", "))
	}
	n.Driver.Set(key, value)
	return nil
}

func (n *Name) setTimeZone(zone string) error {
	if strings.EqualFold(zone, "auto") {
		zone = "Local"
	}
	if _, err := time.LoadLocation(zone); err != nil {
		return malformed("has an unknown time zone")
	}
	n.Driver.Set("_timezone", zone)
	return nil
}

func (n *Name) setMode(mode string) error {
	switch mode {
	case "ro":
		n.IsReadOnly = true
	case "rw":
		n.MustExist = true
	case "rwc":
	default:
		return malformed("has a mode that is not ro, rw or rwc")
	}
	return nil
}

func (n *Name) setPragma(text string) error {
	parts := pragmaText.FindStringSubmatch(text)
	if parts == nil {
		return malformed("has a pragma that is not written as name(value)")
	}
	pragma := strings.ToLower(parts[1])
	value := strings.TrimSpace(parts[2] + parts[3])
	word := strings.ToLower(strings.Trim(value, `'"`))
	switch pragma {
	case "busy_timeout":
		milliseconds, err := strconv.ParseInt(word, 10, 32)
		if err != nil {
			return malformed("has a busy_timeout that is not a number of milliseconds")
		}
		n.BusyTimeout = time.Duration(max(milliseconds, 0)) * time.Millisecond
	case "query_only":
		n.IsReadOnly = n.IsReadOnly || !isOff(word)
	case "journal_mode": // the store turns it on, and knows how to wait for other processes
		if word != "wal" {
			return malformed("has a journal_mode other than WAL, which a store needs")
		}
	case "locking_mode":
		if word != "normal" {
			return malformed("has a locking_mode other than NORMAL, and a store needs several connections")
		}
	case "key", "hexkey", "textkey", "rekey":
		return malformed("has a key, and the driver does not encrypt files")
	default:
		n.Pragmas[pragma] = value
	}
	return nil
}

func isOff(value string) bool {
	return slices.Contains([]string{"", "0", "no", "off", "false"}, strings.ToLower(value))
}
