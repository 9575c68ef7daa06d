// Package function tests the section "Lambda, Cloud Run and cron" of docs/reference/service.md. Its processes run
// Lambda's real Go runtime against a fake of its API, and are stopped between their invocations.
package function
