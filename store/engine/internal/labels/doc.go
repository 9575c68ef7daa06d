// Package labels finds and erases the records that carry a label, and sweeps the labels whose records are gone. The packages that write
// records write their labels too: see [schema.LabelRow].
//
// A label leads to a record only if that still has the time or the number which the label has. So it never leads to a later record with the same id.
// Owners and schedules have neither: see [schema.OwnerSubjectKey] and [schema.ScheduleSubjectKey].
package labels
