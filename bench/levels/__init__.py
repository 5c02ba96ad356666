"""Measure the cost of each fault level, with healthy, crashed and lying (Byzantine) servers.

A *fault level* is a cluster's ``b`` and ``t``: how many Byzantine servers and how many faulty servers it tolerates.
The levels are measured alternately, so that drift in the machine's speed affects all of them alike.

* ``faults`` kills servers or makes them lie during a run.  Read it first.
* ``fault_run_scheduler`` schedules the runs of each level, workload and fault, and ``trials`` performs a single run.
* ``interleaved_comparison`` measures the table's speeds in time slices of tens of milliseconds, using ``turn_client``.
* ``user_command`` times a user's job, ``user_shell`` runs its processes, and ``metric`` reads a figure that it prints.
* ``prediction`` runs a job again to predict its speed with a machine per server, and ``prediction_check`` tests that.
* ``forecast`` estimates how long all this takes.
* ``faulty_mounts`` adds fault injection to the benchmarks that run on a mount.
"""
