%% The transfers and balances of the backend `tests/guests/accounts`, as a state machine for ra.
-module(accounts).
-behaviour(ra_machine).

-export([init/1, apply/3, balance/2]).

-define(OPENING_BALANCE, 1000000).
-define(NOTE_BYTES, 100).
%% The default of zraft's `max_log_count`.
-define(COMMANDS_PER_SNAPSHOT, 100000).

-record(account, {owner, balance, note, rate}).

init(#{accounts := Count}) ->
    maps:from_list([{Number, open(Number)} || Number <- lists:seq(0, Count - 1)]).

apply(#{index := Index}, {transfer, From, To, Amount}, Before) ->
    {After, Reply} = transfer(From, To, Amount, Before),
    {After, Reply, [{release_cursor, Index, After} || Index rem ?COMMANDS_PER_SNAPSHOT =:= 0]};
%% ra has commands of its own, such as the one that sets the machine's version.
apply(_Meta, _Command, Accounts) ->
    {Accounts, ok}.

balance(Number, Accounts) ->
    #{Number := #account{balance = Balance}} = Accounts,
    Balance.

open(Number) ->
    Owner = <<"owner ", (integer_to_binary(Number))/binary>>,
    #account{owner = Owner, balance = ?OPENING_BALANCE, note = binary:copy(<<"n">>, ?NOTE_BYTES)}.

transfer(From, To, Amount, Accounts) ->
    case Accounts of
        #{From := #account{balance = Balance}, To := _} when Balance >= Amount ->
            Paid = add(From, -Amount, add(To, Amount, Accounts)),
            {Paid, {ok, balance(From, Paid)}};
        _ ->
            {Accounts, refused}
    end.

add(Number, Amount, Accounts) ->
    #{Number := #account{balance = Balance} = Account} = Accounts,
    Accounts#{Number := Account#account{balance = Balance + Amount}}.
