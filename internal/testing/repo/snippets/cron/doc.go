// Package cron runs the set-up of "Lambda, Cloud Run and cron" in docs/reference/service.md. It is apart from the other
// snippets because its tests start its main as a process. internal/testing/suites/stack/function has those for Lambda.
package cron
