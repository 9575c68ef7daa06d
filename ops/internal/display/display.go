// Package display lets the console and the CLI ask for a story that they will draw, without a public option.
//
// Such a story has the same items and the same verdict as the story that a program gets. It differs in these ways:
//
//   - The limit cuts neither the entries nor the progress of a flow. Package digest chooses what to show of both.
//   - An HTTP request has one entry, with its status.
//   - A child can also be "cancelled" or "deadlocked", and has its outcome even if its parent has ended first.
//   - A step that was postponed or throttled is "scheduled" or "retrying" instead of "running".
package display

// An Option gives the type that embeds it a flag, and no exported field or method.
type Option struct{ isEnabled bool }

func (o *Option) option() *Option { return o }

// A Holder points to a struct that embeds an [Option].
type Holder interface{ option() *Option }

// Enable makes the options ask for a story to draw.
func Enable(options Holder) { options.option().isEnabled = true }

// IsEnabled reports whether the options ask for a story to draw.
func IsEnabled(options Holder) bool { return options.option().isEnabled }
