all: one two
one:
	@worker 1
two:
	@worker 2 stubborn; true
