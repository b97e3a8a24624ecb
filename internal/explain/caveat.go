package explain

// Caveat is the beginning of lockersh's warning about a job's database. That warning follows all others. So if
// a hold's warning begins like this, the job is healthy, and nobody has to act.
const Caveat = "if the host dies, the job can continue only if "
