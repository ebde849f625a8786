@echo off
rem Builds, starts and stops the services that services.config enables. launchpad.sh does the same on Linux and macOS.
setlocal
cd /d "%~dp0"
set COMPOSE_PROJECT_NAME=ai-launchpad

set TASK=
if "%~1"=="build-local" set TASK=build
if "%~1"=="run-local" set TASK=up --detach
set STARTS=%TASK%
if "%~1"=="status" set TASK=ps
if "%~1"=="logs" set TASK=logs
if "%~1"=="stop" set TASK=down
if not defined TASK (
  echo Usage: launchpad build-local ^| run-local ^| status ^| logs [-f] [SERVICE] ^| stop
  exit /b 2
)

rem Read services.config. Ignore case, spaces, quotes and comments. "type" converts UTF-16.
set ENABLED=
set IMAGE=
for /f "usebackq eol=# tokens=1* delims==" %%a in (`type services.config`) do (
  for /f "tokens=1" %%n in ("%%a") do if /i not "%%n"=="ENABLE_REDIS" if /i not "%%n"=="STEADFAST_IMAGE" (
    echo services.config: ignoring a line that sets neither ENABLE_REDIS nor STEADFAST_IMAGE. Remove any byte-order mark or "export".
  )
  for /f "tokens=1" %%n in ("%%a") do if /i "%%n"=="ENABLE_REDIS" (
    for /f "tokens=2" %%w in ("%%a") do (
      echo services.config: the line with ENABLE_REDIS is not of the form NAME=value. Nothing was started.
      exit /b 2
    )
    set ENABLED=
    for /f "tokens=1 delims=# " %%v in ("%%b") do set ENABLED=%%~v
  )
  for /f "tokens=1" %%n in ("%%a") do if /i "%%n"=="STEADFAST_IMAGE" (
    set IMAGE=
    for /f "eol=# tokens=1" %%v in ("%%b") do set IMAGE=%%~v
  )
)
if defined IMAGE set IMAGE=%IMAGE:'=%
if defined ENABLED set ENABLED=%ENABLED:'=%
set COMPOSE_FILE=
for %%v in (true yes on 1) do if /i "%ENABLED%"=="%%v" set COMPOSE_FILE=docker-compose.redis.yml
if /i "%ENABLED%"=="cluster" set COMPOSE_FILE=docker-compose.cluster.yml
for %%v in (false no off 0) do if /i "%ENABLED%"=="%%v" set ENABLED=
rem A running service may have been disabled since.
if not defined STARTS set COMPOSE_FILE=docker-compose.redis.yml;docker-compose.cluster.yml
if not defined COMPOSE_FILE if defined ENABLED (
  echo services.config: ENABLE_REDIS is "%ENABLED%". It can be true, for one node, cluster, for three, or false. Nothing was started.
  exit /b 2
)
if not defined COMPOSE_FILE (
  echo services.config enables no service. Set ENABLE_REDIS=true to start Redis.
  exit /b 0
)

rem Without the flag, Compose 1 ignores memory limits.
set COMPOSE=docker compose
%COMPOSE% version >nul 2>&1
if errorlevel 1 set COMPOSE=docker-compose --compatibility
%COMPOSE% version >nul 2>&1
if errorlevel 1 (
  echo Docker Compose is not installed. Install Docker Desktop: https://docs.docker.com/compose/install
  exit /b 1
)

rem The cluster has its own volumes, so it would grant the locks and forget the jobs of the single node.
set NODES=redis
if /i not "%ENABLED%"=="cluster" goto image
set NODES=redis-1 redis-2 redis-3
if not "%~1"=="run-local" goto image
docker volume inspect ai-launchpad_redis_data >nul 2>&1 || goto image
docker volume inspect ai-launchpad_redis_data_1 >nul 2>&1 && goto image
docker volume inspect ai-launchpad_redis_data_2 >nul 2>&1 && goto image
echo The cluster would start empty, while the volume ai-launchpad_redis_data has the single node's data. Nothing was started.
echo Move the data as in "Grow to three nodes" in docs/runbook.md, or delete it with 'docker volume rm ai-launchpad_redis_data'.
exit /b 1

:image
rem Give the prebuilt image the name that the Compose files use.
if not defined STARTS goto compose
if not defined IMAGE goto compose
docker image inspect steadfast >nul 2>&1
if not errorlevel 1 if "%~1"=="run-local" goto compose
docker image inspect %IMAGE% >nul 2>&1
if errorlevel 1 docker pull %IMAGE%
if errorlevel 1 (
  echo Docker cannot find or pull %IMAGE%. Nothing was changed. Run 'docker load', or correct STEADFAST_IMAGE in services.config.
  exit /b 1
)
docker tag %IMAGE% steadfast
if errorlevel 1 exit /b 1
echo Tagged %IMAGE% as steadfast.
if "%~1"=="build-local" exit /b 0

:compose
%COMPOSE% %TASK% %2 %3 %4 %5
if errorlevel 1 exit /b %ERRORLEVEL%
if "%~1"=="run-local" for %%n in (%NODES%) do call :link %%n
exit /b 0

rem Prints a link to the console of a node that publishes one. The node writes its token just after it has started.
:link
set PORT=0
set TOKEN=
for /f "tokens=2 delims=:" %%p in ('%COMPOSE% port %1 9121 2^>nul') do set PORT=%%p
if "%PORT%"=="0" exit /b 0
for /f %%t in ('%COMPOSE% exec -T %1 timeout 5 sh -c "until cat /data/console-token; do sleep 0.2; done" 2^>nul') do set TOKEN=%%t
if defined TOKEN echo Web console of %1: http://127.0.0.1:%PORT%/?token=%TOKEN%
exit /b 0
