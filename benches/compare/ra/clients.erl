%% Forms the cluster and runs its clients, in a process of their own. `src/ra.rs` writes one plan after another to the
%% standard input. For each, this prints `begin` and `end` around the period, and then its results.
%%
%% Any failure ends the process, and with it the run.
-module(clients).

-export([main/1]).

-define(TIMEOUT_MS, 60000).
-define(POLL_MS, 100).

%% `from` and `until` bound the period, in microseconds of the monotonic clock.
-record(load, {leader, accounts, from, until}).

main([Accounts | Names]) ->
    Nodes = [list_to_atom(Name) || Name <- Names],
    lists:foreach(fun(Node) -> wait_for(Node, ?TIMEOUT_MS) end, Nodes),

    Servers = [{accounts, Node} || Node <- Nodes],
    Machine = {module, accounts, #{accounts => list_to_integer(Accounts)}},
    {ok, _, []} = erpc:call(hd(Nodes), ra, start_cluster, [default, accounts, Machine, Servers]),
    serve(hd(Servers)).

wait_for(Node, LeftMs) when LeftMs =< 0 ->
    error({not_started, Node});
wait_for(Node, LeftMs) ->
    case rpc:call(Node, erlang, whereis, [ra_server_sup_sup]) of
        Supervisor when is_pid(Supervisor) ->
            ok;
        _ ->
            timer:sleep(?POLL_MS),
            wait_for(Node, LeftMs - ?POLL_MS)
    end.

serve(Server) ->
    case io:read('') of
        {ok, Plan} ->
            {ok, _, Leader} = ra:members(Server, ?TIMEOUT_MS),
            run(Leader, Plan),
            serve(Leader);
        eof ->
            halt()
    end.

run(Leader, #{accounts := Accounts, warm_up_us := WarmUp, period_us := Period} = Plan) ->
    From = now_us() + WarmUp,
    Load = #load{leader = Leader, accounts = Accounts, from = From, until = From + Period},
    Parent = self(),
    Workers = [spawn_link(fun() -> Parent ! {self(), Work()} end) || Work <- work(Load, Plan)],

    announce("begin", Load#load.from),
    announce("end", Load#load.until),

    Latencies = lists:sort(lists:append([receive {Worker, Own} -> Own end || Worker <- Workers])),
    Count = length(Latencies),
    io:format("~b ~b ~b~n", [Count | [lists:nth(Count * Percent div 100 + 1, Latencies) || Percent <- [50, 99]]]).

announce(Word, At) ->
    timer:sleep(max(0, (At - now_us()) div 1000)),
    io:format("~s~n", [Word]).

%% Returns a function for each process, which returns the latencies of the period. Queries cannot be pipelined.
work(Load, #{kind := reads, clients := Clients}) ->
    lists:duplicate(Clients, fun() -> repeat(fun read/1, Load, []) end);
work(Load, #{kind := writes, clients := 1}) ->
    [fun() -> repeat(fun write/1, Load, []) end];
work(Load, #{kind := writes, clients := Clients, senders := Senders}) ->
    lists:duplicate(Senders, fun() -> pipeline(Load, Clients div Senders) end).

repeat(Request, Load, Latencies) ->
    case now_us() of
        Began when Began < Load#load.until ->
            Request(Load),
            repeat(Request, Load, record(Began, Load, Latencies));
        _ ->
            Latencies
    end.

read(#load{leader = Leader, accounts = Accounts}) ->
    Query = {accounts, balance, [rand:uniform(Accounts) - 1]},
    {ok, _, _} = ra:consistent_query(Leader, Query, ?TIMEOUT_MS).

write(Load) ->
    {ok, {ok, _}, _} = ra:process_command(Load#load.leader, transfer(Load), ?TIMEOUT_MS).

%% Keeps `Window` commands pending.
pipeline(Load, Window) ->
    send(Load, Window),
    collect(Load, Window, []).

collect(_Load, 0, Latencies) ->
    Latencies;
collect(Load, Pending, Latencies) ->
    receive
        {ra_event, _, Event} ->
            {applied, Applied} = Event,
            Recorded = lists:foldl(fun({Began, {ok, _}}, All) -> record(Began, Load, All) end, Latencies, Applied),
            case now_us() < Load#load.until of
                true ->
                    send(Load, length(Applied)),
                    collect(Load, Pending, Recorded);
                false ->
                    collect(Load, Pending - length(Applied), Recorded)
            end
    after ?TIMEOUT_MS ->
        error(timeout)
    end.

%% A command's correlation is the time at which it was sent. The leader appends those of low priority in batches.
send(_Load, 0) ->
    ok;
send(Load, Count) ->
    ra:pipeline_command(Load#load.leader, transfer(Load), now_us(), low),
    send(Load, Count - 1).

transfer(#load{accounts = Accounts}) ->
    From = rand:uniform(Accounts) - 1,
    {transfer, From, (From + rand:uniform(Accounts - 1)) rem Accounts, 1}.

record(Began, #load{from = From, until = Until}, Latencies) ->
    case now_us() of
        Now when From =< Now, Now < Until -> [Now - Began | Latencies];
        _ -> Latencies
    end.

now_us() ->
    erlang:monotonic_time(microsecond).
